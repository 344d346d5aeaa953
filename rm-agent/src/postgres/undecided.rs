//! Waits for undecided branches when the keys of the rows in question are unknown.
//!
//! The coordinator knows only keys, so this polls the undo records instead. A deadlock therefore
//! ends only when the wait times out.

use std::collections::BTreeSet;

use accede_proto::Xid;
use sqlx::{Row as _, postgres::PgRow};
use tokio::time::sleep;

use super::{Branch, undone};
use crate::{
    at::{lock_key, postgres::skim::Words},
    clock,
    engine::{migration::undecided_in_table, phase_two::finish::UNDOABLE},
    error::Error,
    limits,
    registrar::{RefusalCode, Refused, RowLocks},
};

pub(super) use crate::engine::transaction::ordinary::LOOKING;

/// The SQL function, from migration 0011, that looks for keys in the undo records.
pub(super) const SEARCH: &str = "accede_is_undecided";

/// Returns the name of each table in which the session's transaction has looked for rows to write or
/// lock, followed by the schema and the name under which those rows are recorded.
pub(super) const SEARCHED_TABLES: &str = "
SELECT c.relname::text, n.nspname::text, root.relname::text
FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_class c ON c.oid = l.relation AND c.relkind IN ('r', 'p')
JOIN pg_catalog.pg_class root ON root.oid = coalesce(pg_catalog.pg_partition_root(c.oid), c.oid)
JOIN pg_catalog.pg_namespace n ON n.oid = root.relnamespace
WHERE l.pid = pg_catalog.pg_backend_pid() AND l.mode IN ('RowShareLock', 'RowExclusiveLock')";

/// Reads the result of [`SEARCHED_TABLES`].
pub(super) fn texts(rows: &[PgRow]) -> Result<Vec<Vec<String>>, sqlx::Error> {
    let texts = |row: &PgRow| (0..row.len()).map(|column| row.try_get(column)).collect();
    rows.iter().map(texts).collect()
}

/// Selects the tables that `sql` names from the result of [`SEARCHED_TABLES`], and returns the
/// hashes by which undo records list them. If it names none, as with a view, all are selected.
pub(super) fn tables_of(sql: &str, searched: &[Vec<String>]) -> BTreeSet<i64> {
    let words = Words::of(sql).unwrap_or_default().all;
    let names_none = !searched
        .iter()
        .filter_map(|row| row.first())
        .any(|name| words.contains(name));
    let hash = |row: &Vec<String>| match &row[..] {
        [name, schema, root] if names_none || words.contains(name) => {
            Some(lock_key::hash(&lock_key::start(schema, root, "")))
        }
        _ => None,
    };
    searched.iter().filter_map(hash).collect()
}

/// The SQL condition that an undo record may have one of the keys with these hashes.
pub(super) fn has_any(keys: &[i64]) -> String {
    format!(
        "row_keys IS NULL OR EXISTS (SELECT FROM pg_catalog.unnest(row_keys) k \
         WHERE (k IN (SELECT pg_catalog.unnest('{}'::bigint[]))) IS TRUE)",
        undone::array(keys.iter().copied())
    )
}

/// Which undo records an ordinary write must wait for. The library and the proxy both ask this.
pub(super) struct Concern<'a> {
    pub(super) locks: &'a RowLocks,
    /// The write has removed a key that a branch may reference, which undo records do not show.
    pub(super) orphans: bool,
}

impl Concern<'_> {
    /// The SQL condition that an undo record may concern the write.
    pub(super) fn condition(&self) -> String {
        format!("{} OR {}", self.orphans, has_any(&self.locks.record_keys()))
    }

    /// The keys for [`SEARCH`], unless that cannot tell, or the write has more than `most_rows`.
    pub(super) fn search_keys(&self, most_rows: usize) -> Option<String> {
        let rows = self.locks.exclusive.len() + self.locks.shared.len();
        let can_tell = !self.orphans && (1..=most_rows).contains(&rows);
        can_tell.then(|| undone::array(self.locks.record_keys().into_iter()))
    }
}

/// The query for the XIDs of the branches that can still be undone and whose undo records meet
/// `condition`. Only a proxy in AT `has_checkpoint`, and only if its role may read it.
pub(super) fn query(condition: &str, has_checkpoint: bool) -> String {
    if has_checkpoint {
        // The planner cannot know that the checkpoint leaves only a few records.
        format!(
            "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off; \
         SELECT DISTINCT xid FROM accede_undecided() WHERE {condition}"
        )
    } else {
        format!("SELECT DISTINCT xid FROM undo_log WHERE log_status = {UNDOABLE} AND ({condition})")
    }
}

/// Reads the result of [`query`].
pub(super) fn xids(rows: &[PgRow]) -> Vec<i64> {
    rows.iter()
        .filter_map(|row| row.try_get("xid").ok())
        .collect()
}

/// Rows of which only the hashes of their tables are known.
#[derive(Clone, Copy)]
pub(super) enum Unknown<'a> {
    /// Those that a statement has touched or missed.
    Searched(&'a [i64]),
    /// Those that a migration changes or copies.
    Migrated(&'a [i64]),
    /// Those of a very large write. With `None`, they may be in any table.
    Written(Option<&'a [i64]>),
}

/// Waits for the other transactions that are undecided now and have written one of the tables of
/// `rows`. `run` runs the [`query`] for a condition. If the rollback of one of them needs the rows of
/// `branch`, it cannot finish, and the wait times out.
pub(super) async fn wait<F: Future<Output = Result<Vec<i64>, Error>>>(
    branch: &Branch,
    rows: Unknown<'_>,
    run: impl Fn(String) -> F,
) -> Result<(), Error> {
    let condition = match rows {
        Unknown::Searched(tables) | Unknown::Migrated(tables) | Unknown::Written(Some(tables)) => {
            has_any(tables)
        }
        Unknown::Written(None) => "true".to_owned(),
    };
    let mut awaited = run(condition).await?;
    awaited.retain(|xid| Xid::from_u64(xid.cast_unsigned()) != branch.xid);
    let mut until = clock::now() + branch.wait_limit();
    while let Some(first) = awaited.first() {
        if clock::now() >= until {
            return Err(timed_out(first.cast_unsigned(), rows));
        }
        sleep(limits::BLOCKED_AGAIN).await;
        let among = format!("xid = ANY ('{}')", undone::array(awaited.iter().copied()));
        let left = run(among).await?;
        if left.len() < awaited.len() {
            until = clock::now() + branch.wait_limit();
        }
        awaited = left;
    }
    Ok(())
}

/// The error of a transaction that gives way to the undo of `holder`.
pub(super) fn rolling_back(holder: i64) -> Error {
    let message = "a global transaction is rolling back, and needs a row that this local \
                   transaction has locked; retry it";
    let holder = Xid::from_u64(holder.cast_unsigned());
    let refused = Refused::new(RefusalCode::HolderRollingBack, message);
    Refused { holder, ..refused }.into()
}

fn timed_out(holder: u64, rows: Unknown<'_>) -> Error {
    if let Unknown::Migrated(_) = rows {
        return undecided_in_table(holder.cast_signed());
    }
    let message = if let Unknown::Searched(_) = rows {
        format!(
            "Accede cannot tell which rows this statement has touched or missed, so it waits for \
         all global transactions that have written its table, and {holder:016x} has not ended; \
         retry it, or write it in more common syntax"
        )
    } else {
        format!(
            "this write is too large to check row by row, or changes a table that it has locked, \
         so it waits for all global transactions that may have written its tables, and {holder:016x} has not \
         ended; retry it, or split it into smaller local transactions"
        )
    };
    let (holder, refused) = (
        Xid::from_u64(holder),
        Refused::new(RefusalCode::HolderBlocked, message),
    );
    Refused { holder, ..refused }.into()
}
