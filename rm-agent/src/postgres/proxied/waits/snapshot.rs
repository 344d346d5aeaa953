//! Reads the sessions that wait for a global transaction, or that one waits for. It takes one query
//! if no session waits, and otherwise two. Neither needs a privilege.

use std::collections::{BTreeSet, HashMap};

use accede_proto::{Xid, v1::DatabaseSession};
use sqlx::{AssertSqlSafe, Row as _, postgres::PgRow};

use super::{
    blockers::{self, Blockers, Lock},
    mark::{HIGH, IS_MARK, LOW},
};
use crate::{engine::xa::name, limits, postgres::AtPool};

/// The locks that are awaited, and those that identify their owners or name a row's table.
/// PostgreSQL 13 has no column `waitstart`.
fn locks_query() -> String {
    format!(
        "WITH snapshot AS MATERIALIZED (SELECT * FROM pg_catalog.pg_locks),
         locks AS MATERIALIZED (
           SELECT s.*, (locktype, database, relation, page, tuple, virtualxid, transactionid,
                        classid, objid, objsubid)::text AS object,
                  database = (SELECT oid FROM pg_catalog.pg_database
                              WHERE datname = current_database()) AS is_here,
                  CASE WHEN NOT granted THEN to_jsonb(s) ->> 'waitstart' END::timestamptz AS since
           FROM snapshot s WHERE EXISTS (SELECT FROM snapshot WHERE NOT granted))
         SELECT coalesce(pid, 0), virtualtransaction, object, locktype, mode, granted,
                CASE WHEN is_here THEN relation::regclass::text END, transactionid::text,
                CASE WHEN is_here AND {IS_MARK} THEN classid::int8 END, objid::int8,
                coalesce(extract(epoch FROM clock_timestamp() - since) * 1000, 0)::int8
         FROM locks
         WHERE object IN (SELECT object FROM locks WHERE NOT granted) OR {IS_MARK}
            OR locktype = 'tuple' OR locktype = 'transactionid' AND pid IS NULL"
    )
}

/// The sessions `$1`, with the blockers of those in `$2`, and the prepared transactions. The
/// address, state and age of another role's session are NULL without `pg_read_all_stats`.
const OWNERS: &str = "
SELECT pid, NULL, usename::text, application_name, host(client_addr) || ':' || client_port, state,
       (extract(epoch FROM clock_timestamp() - xact_start) * 1000)::int8,
       CASE WHEN pid = ANY ($2) THEN pg_catalog.pg_blocking_pids(pid) END
FROM pg_catalog.pg_stat_activity WHERE pid = ANY ($1)
UNION ALL
SELECT 0, transaction::text, owner::text, gid, NULL, NULL,
       (extract(epoch FROM clock_timestamp() - prepared) * 1000)::int8, NULL
FROM pg_catalog.pg_prepared_xacts WHERE database = current_database()";

/// Returns the sessions around the waits of global transactions. `backends` are sessions that are
/// known to work for one, whether they are marked or not.
pub(in crate::postgres) async fn take(
    pool: &AtPool,
    backends: &HashMap<i64, Xid>,
) -> Result<Vec<DatabaseSession>, sqlx::Error> {
    let rows = sqlx::query(AssertSqlSafe(locks_query())).fetch_all(pool.phase_two());
    let locks = rows
        .await?
        .iter()
        .map(lock)
        .collect::<Result<Vec<_>, _>>()?;
    if locks.is_empty() {
        return Ok(Vec::new());
    }
    let mut blockers = blockers::holders(&locks);
    let mut sessions = sessions(&locks, backends);
    describe(pool, &locks, &mut sessions, &mut blockers).await?;
    let global = sessions.values().filter(|one| one.xid != 0);
    let related = blockers::around(&blockers, &global.map(|one| one.id).collect());
    let with_blockers = |id: u64| {
        Some(DatabaseSession {
            blocked_by: blockers.remove(&id).into_iter().flatten().collect(),
            ..sessions.remove(&id)?
        })
    };
    let related = related.into_iter().filter_map(with_blockers);
    Ok(related.take(limits::REPORTED_SESSIONS).collect())
}

fn lock(row: &PgRow) -> Result<Lock, sqlx::Error> {
    Ok(Lock {
        pid: row.try_get(0)?,
        virtual_transaction: row.try_get(1)?,
        object: row.try_get(2)?,
        kind: row.try_get(3)?,
        mode: row.try_get(4)?,
        is_granted: row.try_get(5)?,
        relation: row.try_get(6)?,
        transaction: row.try_get(7)?,
        mark: Option::zip(row.try_get(8)?, row.try_get(9)?),
        waited_ms: row.try_get(10)?,
    })
}

/// What the locks alone say about their owners.
fn sessions(locks: &[Lock], backends: &HashMap<i64, Xid>) -> HashMap<u64, DatabaseSession> {
    let (mut halves, mut tables) = (HashMap::new(), HashMap::new());
    for lock in locks {
        if let Some((which, half)) = lock.mark {
            halves.insert((lock.owner(), which), half.cast_unsigned());
        } else if lock.kind == "tuple" {
            tables.insert(lock.owner(), lock.relation.as_deref());
        }
    }
    let mut sessions = HashMap::new();
    for lock in locks {
        let id = lock.owner();
        let session = sessions.entry(id).or_insert_with(|| {
            let marked = Option::zip(halves.get(&(id, HIGH)), halves.get(&(id, LOW)));
            let marked = marked.and_then(|(high, low)| Xid::from_u64(high << 32 | low));
            let xid = marked.or_else(|| backends.get(&lock.pid.into()).copied());
            DatabaseSession {
                id,
                xid: xid.map_or(0, Xid::as_u64),
                pid: lock.pid.cast_unsigned(),
                ..DatabaseSession::default()
            }
        });
        if !lock.is_granted {
            session.lock = awaited(lock, tables.get(&id).copied().flatten());
            session.waiting_for_ms = lock.waited_ms.try_into().unwrap_or(0);
        }
    }
    sessions
}

/// Names an awaited lock. `table` is that of the waiter's tuple lock, if it has one.
fn awaited(lock: &Lock, table: Option<&str>) -> String {
    match (&*lock.kind, lock.relation.as_deref().or(table)) {
        ("tuple" | "transactionid", Some(table)) => format!("a row of {table}"),
        ("tuple" | "transactionid" | "spectoken", _) => "a row or a unique key".to_owned(),
        ("relation", Some(table)) => format!("the table {table}"),
        ("advisory", _) => "an advisory lock".to_owned(),
        (kind, _) => format!("a lock of type {kind}"),
    }
}

/// Adds who the sessions are, and the blockers of those that only wait in a queue.
async fn describe(
    pool: &AtPool,
    locks: &[Lock],
    sessions: &mut HashMap<u64, DatabaseSession>,
    blockers: &mut Blockers,
) -> Result<(), sqlx::Error> {
    // A session is identified by its process id, and a prepared transaction by its transaction id.
    let owners: HashMap<(i32, Option<&str>), u64> = locks
        .iter()
        .map(|lock| {
            let prepared = lock.transaction.as_deref().filter(|_| lock.pid == 0);
            ((lock.pid, prepared), lock.owner())
        })
        .collect();
    let is_queued = |owner: &u64| blockers.get(owner).is_some_and(BTreeSet::is_empty);
    let queued = owners.iter().filter(|(_, owner)| is_queued(owner));
    let rows = sqlx::query(OWNERS)
        .bind(Vec::from_iter(owners.keys().map(|(pid, _)| *pid)))
        .bind(Vec::from_iter(queued.map(|((pid, _), _)| *pid)))
        .fetch_all(pool.phase_two())
        .await?;
    let prefix = pool.xa_known().prefix(pool).await.ok();
    let most = blockers::per_waiter(blockers.len());
    for row in &rows {
        let owner = owners.get(&(row.try_get(0)?, row.try_get(1)?));
        let Some(session) = owner.and_then(|owner| sessions.get_mut(owner)) else {
            continue;
        };
        let text = |column: usize| {
            row.try_get::<Option<String>, _>(column)
                .map(Option::unwrap_or_default)
        };
        (session.role, session.application) = (text(2)?, text(3)?);
        (session.address, session.state) = (text(4)?, text(5)?);
        let age_ms: Option<i64> = row.try_get(6)?;
        session.age_ms = age_ms.and_then(|ms| ms.try_into().ok()).unwrap_or(0);
        // The branches of XA mode have no mark, but their name tells the XID once they are prepared.
        if session.pid == 0
            && let Some(key) = prefix.and_then(|ours| name::branch_of(ours, &session.application))
        {
            session.xid = key.xid.as_u64();
        }
        if let Some(pids) = row.try_get::<Option<Vec<i32>>, _>(7)? {
            let ahead = pids.into_iter().filter(|pid| *pid != 0);
            let ahead = ahead.filter_map(|pid| owners.get(&(pid, None)).copied());
            blockers.insert(session.id, ahead.take(most).collect());
        }
    }
    Ok(())
}
