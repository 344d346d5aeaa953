//! Tracks leftover undo records and fences, and the cluster that the database belongs to.

use std::{collections::BTreeSet, time::Duration};

use sqlx::Pool;
use uuid::Uuid;

use super::{
    finish::{
        BranchKey, LIVE, Ledger, Leftover, LeftoverKind, Meta, PRE_COMMITTED, PhaseTwoError,
        UNDOABLE,
    },
    receipts,
};
use crate::engine::{
    pool::AtPool,
    tables::{messages::outbox, own_tables::OwnTables},
};
use crate::{error::Error, limits};

/// Drops the undo records of committed branches, and returns the branches that had none. Durable when it
/// returns. `receipt` is the key for their [receipt](receipts).
pub(crate) async fn delete_undo<DB: OwnTables>(
    pool: &AtPool<DB>,
    branches: &[BranchKey],
    receipt: Option<BranchKey>,
) -> Result<Vec<BranchKey>, PhaseTwoError> {
    let mut missing = BTreeSet::from_iter(branches.iter().copied());
    let mut receipt = receipt.map(|key| receipts::insert(pool, key, branches));
    for branches in branches.chunks(limits::PHASE_TWO_BATCH) {
        let of_branches = DB::is_of_branches("undo_log", branches);
        let condition = format!("log_status = {UNDOABLE} AND {of_branches}");
        let delete = DB::delete_returning("undo_log", &condition, "xid, branch_id");
        let rows = match receipt.take() {
            Some(insert) => DB::finish_together(pool, format!("{insert}; {delete}")).await?,
            None => DB::finish_returning(pool, delete).await?,
        };
        for row in rows {
            let number = |column| DB::read_int(&row, column).map_err(|error| DB::failure(&error));
            if let Some(deleted) = BranchKey::read(number(0)?, number(1)?) {
                missing.remove(&deleted);
            }
        }
    }
    Ok(Vec::from_iter(missing))
}

/// Returns at most `limit` rows of `undo_log` or `accede_fence` that are at least `older_than` old,
/// in key order, starting after the key `after`.
pub(crate) async fn leftovers<DB: OwnTables>(
    pool: &Pool<DB>,
    ledger: Ledger,
    older_than: Duration,
    after: Option<BranchKey>,
    limit: usize,
) -> Result<Vec<Leftover>, PhaseTwoError> {
    read_rows(
        pool,
        ledger,
        &DB::is_older(ledger.time, older_than),
        after,
        limit,
    )
    .await
}

/// Like [`leftovers`], for the unfinished branches of any age.
pub(crate) async fn unfinished<DB: OwnTables>(
    pool: &Pool<DB>,
    ledger: Ledger,
    after: Option<BranchKey>,
    limit: usize,
) -> Result<Vec<Leftover>, PhaseTwoError> {
    let condition = format!("{} IN ({LIVE}, {PRE_COMMITTED})", ledger.status);
    read_rows(pool, ledger, &condition, after, limit).await
}

async fn read_rows<DB: OwnTables>(
    pool: &Pool<DB>,
    ledger: Ledger,
    condition: &str,
    after: Option<BranchKey>,
    limit: usize,
) -> Result<Vec<Leftover>, PhaseTwoError> {
    let (xid, branch) = after.map_or((0, 0), |key| (key.xid_column(), key.branch_column()));
    let Ledger {
        table,
        status,
        time,
    } = ledger;
    let query = format!(
        "SELECT xid, branch_id, {status}, {} FROM {table} \
         WHERE {condition} AND (xid > {xid} OR xid = {xid} AND branch_id > {branch}) \
         ORDER BY xid, branch_id LIMIT {}",
        DB::age_ms(time),
        limit.min(limits::PHASE_TWO_BATCH),
    );
    let rows = DB::query_pool(pool, query).await;
    let rows = rows.map_err(|error| DB::failure(&error))?;
    let read = |row: &DB::Row| -> Result<Option<Leftover>, sqlx::Error> {
        let number = |column| DB::read_int(row, column);
        let Some(key) = BranchKey::read(number(0)?, number(1)?) else {
            return Ok(None);
        };
        Ok(Some(Leftover {
            key,
            kind: LeftoverKind::of(number(2)?),
            age: Duration::from_millis(u64::try_from(number(3)?).unwrap_or_default()),
        }))
    };
    let found: Result<Vec<Option<Leftover>>, sqlx::Error> = rows.iter().map(read).collect();
    let found = found.map_err(|error| DB::failure(&error))?;
    Ok(found.into_iter().flatten().collect())
}

/// Deletes the markers of transactions that have ended: rows that only block a late or repeated
/// step, never undo records. A marker stays while an older local transaction, which it may have to
/// block, is still open.
pub(crate) async fn purge_markers<DB: OwnTables>(
    pool: &AtPool<DB>,
    ledger: Ledger,
    branches: &[BranchKey],
) -> Result<(), PhaseTwoError> {
    let Ledger {
        table,
        status,
        time,
    } = ledger;
    for branches in branches.chunks(limits::PHASE_TWO_BATCH) {
        outbox::drop_unsent(pool, branches).await?;
        let delete = format!(
            "DELETE FROM {table} WHERE {status} NOT IN ({LIVE}, {PRE_COMMITTED}) AND {} AND {}",
            DB::is_of_branches(table, branches),
            DB::no_older_transaction_sql(time),
        );
        DB::finish(pool, delete).await?;
    }
    Ok(())
}

/// Reads `accede_meta`.
pub(crate) async fn read_meta<DB: OwnTables>(pool: &Pool<DB>) -> Result<Meta, Error> {
    let failed = || Error::database("reading accede_meta");
    let query = "SELECT database_id, cluster_id FROM accede_meta";
    let rows = DB::query_pool(pool, query.to_owned())
        .await
        .map_err(failed())?;
    let row = rows.first().ok_or_else(|| Error::Schema {
        reason: "accede_meta is empty".to_owned(),
    })?;
    let read = |column| -> Result<Option<Uuid>, Error> {
        let text = DB::read_text(row, column).map_err(failed())?;
        let parse = |text: String| {
            Uuid::parse_str(&text).map_err(|error| Error::Schema {
                reason: format!("accede_meta holds an id that is not a UUID: {error}"),
            })
        };
        text.map(parse).transpose()
    };
    Ok(Meta {
        database_id: read(0)?.ok_or_else(|| Error::Schema {
            reason: "accede_meta has no database_id".to_owned(),
        })?,
        cluster_id: read(1)?,
    })
}

/// Binds the database to a cluster, unless it already belongs to another one.
pub(crate) async fn claim_cluster<DB: OwnTables>(
    pool: &Pool<DB>,
    cluster_id: [u8; 16],
) -> Result<(), Error> {
    let cluster_id = Uuid::from_bytes(cluster_id);
    set_cluster(pool, "cluster_id IS NULL", cluster_id).await?;
    match read_meta(pool).await?.cluster_id {
        Some(found) if found != cluster_id => Err(Error::OtherCluster {
            found,
            expected: cluster_id,
        }),
        _ => Ok(()),
    }
}

/// Moves the database from one cluster to another. Fails if it belongs to neither.
pub(crate) async fn hand_over<DB: OwnTables>(
    pool: &Pool<DB>,
    from: Uuid,
    to: Uuid,
) -> Result<(), Error> {
    set_cluster(pool, &format!("cluster_id = '{from}'"), to).await?;
    claim_cluster(pool, to.into_bytes()).await
}

async fn set_cluster<DB: OwnTables>(
    pool: &Pool<DB>,
    condition: &str,
    to: Uuid,
) -> Result<(), Error> {
    let update = format!("UPDATE accede_meta SET cluster_id = '{to}' WHERE {condition}");
    let updated = DB::query_pool(pool, update).await;
    updated
        .map(drop)
        .map_err(Error::database("binding the database to its cluster"))
}
