//! Fails a branch whose rows were undone after they were read: see [`reads`](crate::engine::reads).
//!
//! An undo record carries hashes of its row locks. The local transaction that undoes it takes the
//! next number from `accede_meta.undos`, whose lock it holds until it commits. So undos become visible
//! in the order of their numbers, and the counter's value is a snapshot: a later read sees all undos up
//! to it. The branch holds its rows' locks when it looks for higher numbers, so no undo can slip past.

use std::{collections::HashSet, sync::Arc, time::Instant};

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sqlx::{
    AssertSqlSafe, MySql, MySqlConnection, MySqlPool, Row as _, SqlSafeStr as _, SqlStr,
    mysql::MySqlRow,
};

use super::{
    AtPool, Branch,
    plan::{Plan, WritePlan},
    record,
};
use crate::{
    at::{
        access::Names,
        lock_key::hash,
        mysql::{insert::OnConflict, statement::Write},
        statement::WriteKind,
        undo::Changes,
    },
    clock,
    engine::{
        dialect::Driver as _,
        pool::cache::ConnectionCache,
        reads::{
            Basis, Check, Snapshot,
            sources::{Record, table_hashes},
        },
        tables::own_tables::answered,
    },
    error::Error,
    limits,
    registrar::RowLocks,
};

/// Finds out which rows of a database were undone since when.
pub(super) struct Undos {
    /// The queries run on connections of their own. The application's may have an older snapshot, or
    /// lack the privileges. Those of phase two may all be waiting for the branch that asks.
    connections: Arc<ConnectionCache<MySql>>,
    /// A past value of the counter, and until when it is reused.
    recent: Mutex<(i64, Instant)>,
}

impl Undos {
    pub(super) fn new(pool: MySqlPool) -> Self {
        Self {
            connections: ConnectionCache::private(pool, true),
            recent: Mutex::new((0, clock::now())),
        }
    }

    /// Runs queries that see all that is committed now, on another connection if the first has died
    /// in the pool.
    pub(super) async fn read<T>(
        &self,
        queries: impl Fn(&mut MySqlConnection) -> BoxFuture<'_, Result<T, sqlx::Error>>,
    ) -> Result<T, sqlx::Error> {
        let mut pooled = self.connections.acquire_connection().await?;
        let found = pooled.first(self.connections.pool(), |connection, _| queries(connection));
        let found = found.await?;
        pooled.clean();
        Ok(found)
    }

    pub(super) async fn query(&self, sql: &str) -> Result<Vec<MySqlRow>, sqlx::Error> {
        self.read(|connection| Box::pin(answered(MySql::fetch_rows(connection, sql.to_owned()))))
            .await
    }

    /// The undos that every later read sees.
    async fn snapshot(&self) -> Result<Snapshot, Error> {
        let count = self.count().await;
        count
            .map(snapshot_after)
            .map_err(Error::database("counting the undos"))
    }

    /// A number of undos that every later read sees, and seldom fewer than there are.
    pub(super) async fn recent_count(&self) -> i64 {
        let ((known, until), now) = (*self.recent.lock(), clock::now());
        if now < until {
            return known;
        }
        // Traffic without an XID must not depend on the agent's own connections.
        let counted = tokio::time::timeout(limits::CONNECT_PROBE, self.count()).await;
        let recent = match counted {
            Ok(Ok(count)) => (count, now + limits::UNDO_COUNT_KEPT),
            _ => (known, now + limits::DATABASE_SILENCE),
        };
        *self.recent.lock() = recent;
        recent.0
    }

    /// Follows an undo, or a sign of one.
    pub(super) fn expire_count(&self) {
        self.recent.lock().1 = clock::now();
    }

    async fn count(&self) -> Result<i64, sqlx::Error> {
        let rows = self.query("SELECT undos FROM accede_meta").await?;
        rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)
    }

    /// All records of the transactions that have undone one of the keys since the snapshot.
    async fn records(&self, (since, keys): &Check) -> Result<Vec<Record>, sqlx::Error> {
        let query = format!(
            "SELECT xid, row_keys FROM undo_log FORCE INDEX (undo_log_undone_by) \
             WHERE undone_by >= {} AND row_keys IS NOT NULL",
            since.unassigned
        );
        let (keys, mut xids) = (HashSet::<&i64>::from_iter(keys), Vec::new());
        for row in self.query(&query).await? {
            if hashes(row.try_get(1)?).any(|key| keys.contains(&key)) {
                xids.push(row.try_get::<i64, _>(0)?.to_string());
            }
        }
        if xids.is_empty() {
            return Ok(Vec::new());
        }
        let xids = xids.join(", ");
        let query = format!("SELECT xid, undone_by, row_keys FROM undo_log WHERE xid IN ({xids})");
        let record = |row: &MySqlRow| {
            Ok(Record {
                xid: row.try_get(0)?,
                undone_by: row.try_get(1)?,
                written_by: None,
                row_keys: (row.try_get::<Option<&[u8]>, _>(2)?).map(|it| hashes(it).collect()),
            })
        };
        self.query(&query).await?.iter().map(record).collect()
    }

    /// Whether a statement calls a stored function, or reads anything but tables. The agent may lack the
    /// privilege to see a view at all.
    async fn hides_tables(&self, names: Names) -> Result<bool, sqlx::Error> {
        let tables = std::collections::BTreeSet::from_iter(names.read().map(str::to_lowercase));
        let is_among = |column: &str, names: &mut dyn Iterator<Item = &str>| {
            let names = names.map(|name| record::hex(name.to_lowercase().as_bytes()));
            let names = Vec::from_iter(names.chain(["NULL".to_owned()])).join(", ");
            format!("CAST(LOWER(CONVERT({column} USING utf8mb4)) AS BINARY) IN ({names})")
        };
        let query = format!(
            "SELECT 1 FROM information_schema.TABLES
             WHERE {} AND TABLE_SCHEMA <> 'sys'
             HAVING COUNT(DISTINCT LOWER(TABLE_NAME)) < {} OR SUM(TABLE_TYPE = 'VIEW' AND TABLE_SCHEMA <> 'mysql')
             UNION ALL
             SELECT 1 FROM information_schema.ROUTINES WHERE {} AND ROUTINE_SCHEMA <> 'sys'",
            is_among("TABLE_NAME", &mut names.read()),
            tables.len() - usize::from(tables.contains("dual")),
            is_among("ROUTINE_NAME", &mut names.called()),
        );
        Ok(!self.query(&query).await?.is_empty())
    }
}

/// The snapshot that sees this many undos.
pub(super) fn snapshot_after(undos: i64) -> Snapshot {
    Snapshot {
        unassigned: undos + 1,
        running: Arc::default(),
    }
}

/// How a write may depend on what was read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dependence {
    /// The statement may read rows that it does not write.
    reads: bool,
    /// The statement deletes rows or overwrites values, instead of only inserting rows or adding to
    /// values.
    assigns: bool,
}

impl Dependence {
    pub(super) fn of(sql: &str, write: &Write) -> Self {
        let has_query = occurrences(sql, "SELECT") > 0;
        let conflict = write.insert.as_ref().map(|insert| &insert.conflict);
        Self {
            reads: write.joins || has_query || !write.uses.functions.is_empty(),
            assigns: match write.kind {
                WriteKind::Insert => {
                    matches!(
                        conflict,
                        Some(OnConflict::Update(_) | OnConflict::Replace(_))
                    )
                }
                WriteKind::Update => !write.deltas.is_relative,
                WriteKind::Delete => true,
            },
        }
    }
}

/// How often a word occurs in a text. It may also be in a string, which only costs a snapshot.
pub(super) fn occurrences(sql: &str, word: &str) -> usize {
    let words = sql.split(|c: char| !c.is_ascii_alphabetic());
    words.filter(|w| w.eq_ignore_ascii_case(word)).count()
}

/// Whether a statement that does not count as a read may still open InnoDB's read view.
pub(super) fn opens_read_view(plan: &Plan) -> bool {
    match plan {
        Plan::Read => false,
        Plan::Locking(plan) => plan.reads_unlocked_rows,
        Plan::Write(write) | Plan::WriteReferenced(write, _) => write.view().is_some(),
    }
}

/// Records in `basis` what a statement reads and overwrites.
pub(super) fn note(basis: &mut Basis, plan: &Plan, sql: &SqlStr) {
    let (Plan::Write(write) | Plan::WriteReferenced(write, _)) = plan else {
        let is_plain = matches!(plan, Plan::Read) || opens_read_view(plan);
        return basis.note_select(is_plain, Some(sql));
    };
    let (table, Dependence { reads, assigns }) = match write {
        WritePlan::Change(plan) => (&plan.table, plan.dependence),
        WritePlan::Insert(plan) => (&plan.table, plan.dependence),
    };
    basis.note_write(reads, assigns.then_some(&table.name));
}

impl AtPool {
    /// Takes the snapshot that `basis` needs before its next statement. That costs a round trip only
    /// for the first read of a global transaction, and for the first after a retryable failure.
    pub(super) async fn take_snapshot(
        &self,
        xid: Option<Xid>,
        basis: &mut Basis,
    ) -> Result<(), sqlx::Error> {
        self.first_reads().reuse_snapshot(xid, basis);
        let both = basis.before_read_view.take().into_iter();
        basis.snapshot = both.chain(basis.snapshot.take()).reduce(Snapshot::earlier);
        if basis.needs_snapshot() {
            basis.snapshot = Some(self.undos().snapshot().await?);
        }
        self.first_reads().note_returned(xid, basis);
        Ok(())
    }

    /// Precedes a statement that may open InnoDB's read view without being a plain read. Under
    /// REPEATABLE READ, later reads see the rows as they are now.
    pub(super) async fn before_read_view(&self, basis: &mut Basis) -> Result<(), sqlx::Error> {
        if basis.snapshot.is_none() && basis.before_read_view.is_none() {
            basis.before_read_view = Some(self.undos().snapshot().await?);
        }
        Ok(())
    }

    /// Precedes a plain read that does not run as a statement of a branch.
    pub(super) async fn before_read(
        &self,
        xid: Xid,
        basis: &mut Basis,
        (sql, is_prepared): (&str, bool),
    ) -> Result<(), sqlx::Error> {
        basis.note_select(true, Some(&AssertSqlSafe(sql).into_sql_str()));
        let access = self.access(sql, is_prepared);
        self.note_undos(Some(xid), basis, &access);
        self.take_snapshot(Some(xid), basis).await?;
        if !self.guards_searches() {
            (self.first_reads()).note_source(Some(xid), basis, access.reads.clone());
        }
        Ok(())
    }
}

impl Branch {
    /// Checks that none of the branch's rows was undone since it was read.
    pub(super) async fn check_undone(
        &mut self,
        pool: &AtPool,
        locks: &RowLocks,
    ) -> Result<(), Error> {
        let (reads, undos) = (pool.first_reads(), pool.undos());
        for check in reads.checks(self.xid, &mut self.basis, locks) {
            let undone = Box::pin(async {
                let found = (&check, undos.records(&check).await?);
                let hides_tables = |names| undos.hides_tables(names);
                (reads.seen_undo((self.xid, &self.basis), found, hides_tables)).await
            });
            let undone = undone.await;
            if let Some(undone) = undone.map_err(Error::database("checking for undone rows"))? {
                pool.undos().expire_count();
                return Err(self.basis.stale_read(undone));
            }
        }
        Ok(())
    }
}

/// The value for `undo_log.row_keys`: hashes of the rows that the undo would restore, and of their tables.
pub(super) fn row_keys(locks: &RowLocks, changes: &Changes) -> Vec<u8> {
    let escrow = locks.escrow.iter().map(|lock| &lock.key);
    let keys = locks.exclusive.iter().chain(escrow);
    let hashes = keys.map(|key| hash(key)).chain(changes.relied_on());
    let hashes = hashes.chain(table_hashes(changes));
    hashes.flat_map(i64::to_be_bytes).collect()
}

/// Reads a value of `undo_log.row_keys`.
pub(super) fn hashes(row_keys: &[u8]) -> impl Iterator<Item = i64> {
    row_keys
        .as_chunks()
        .0
        .iter()
        .map(|key| i64::from_be_bytes(*key))
}
