//! Fails a branch whose rows were undone after they were read: see [`reads`](crate::engine::reads).
//!
//! An undo record carries hashes of its row locks, and a trigger notes in it which transaction has
//! undone it. The branch holds its rows' locks when it checks, so no undo can slip past.

use std::time::{Duration, Instant};

use accede_proto::Xid;
use futures_util::TryStreamExt as _;
use sqlx::{AssertSqlSafe, Either, FromRow, Row as _, SqlStr, postgres::PgRow};

use super::{AtConnection, AtPool, Branch, Statement, plan::Plan, settings::literal, undecided};
use crate::{
    at::{
        access::Names,
        lock_key::{self, hash},
    },
    clock,
    engine::reads::{
        Basis, Check, Snapshot,
        sources::{Record, table_hashes},
    },
    error::{Error, sql_state},
    limits,
    registrar::RowLocks,
};

/// The SQL function, from migration 0008, that fails if one of the given keys was undone.
pub(super) const CHECK: &str = "accede_check_undone";

/// The SQLSTATE that [`CHECK`] raises.
const WAS_UNDONE: &str = "AC002";

const CHECKING: &str = "checking for undone rows";

pub(super) const SNAPSHOT: &str =
    "SELECT pg_catalog.pg_current_snapshot()::text AS accede_snapshot";

/// The value for `undo_log.row_keys`: hashes of the rows that the undo would restore, and of their
/// tables, both as lock keys and by name.
pub(super) fn row_keys(branch: &Branch, locks: &RowLocks) -> Vec<i64> {
    let tables = branch.changes.tables();
    let tables = tables.iter().map(|table| hash(&lock_key::of_table(table)));
    let rows = locks
        .exclusive
        .iter()
        .chain(locks.escrow.iter().map(|lock| &lock.key));
    let names = table_hashes(&branch.changes);
    let rows = rows.map(|key| hash(key)).chain(branch.changes.relied_on());
    rows.chain(tables).chain(names).collect()
}

/// An array of integers, in text format.
pub(super) fn array(numbers: impl Iterator<Item = i64>) -> String {
    let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
    format!("{{{}}}", numbers.join(","))
}

/// The arguments of [`CHECK`], in text format.
pub(super) fn arguments((since, keys): &Check) -> [String; 3] {
    let [running, keys] = [&*since.running, keys].map(|list| array(list.iter().copied()));
    [since.unassigned.to_string(), running, keys]
}

/// A statement that fails if one of the keys was undone.
pub(super) fn statement(check: &Check) -> String {
    format!("SELECT {CHECK}('{}')", arguments(check).join("', '"))
}

/// Checks that none of the keys in `basis` was undone since its snapshot. Runs on a phase-two
/// connection, whose new snapshot sees the latest undos.
pub(super) async fn check_basis(pool: &AtPool, basis: &Basis) -> Result<(), Error> {
    let Some(since) = basis.snapshot.clone().filter(|_| !basis.keys.is_empty()) else {
        return Ok(());
    };
    let check = sqlx::raw_sql(AssertSqlSafe(statement(&(since, basis.keys.clone()))));
    let checked = check.execute(pool.phase_two()).await;
    checked.map(drop).map_err(Error::database(CHECKING))
}

/// A transaction that has undone one of the keys after `began`, for a statement without a snapshot. An
/// undo notes the time in its record after it has restored the rows.
pub(super) async fn undone_after(
    pool: &AtPool,
    keys: &[i64],
    began: Instant,
) -> Result<Option<Xid>, Error> {
    let query = format!(
        "SELECT xid, (1e6 * date_part('epoch', clock_timestamp() - log_created))::bigint
         FROM (SELECT xid, row_keys, log_created FROM undo_log WHERE undone_by IS NOT NULL
                 AND undone_by < pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text::bigint
               ORDER BY undone_by DESC LIMIT {}) latest
         WHERE row_keys IS NOT NULL AND ({}) ORDER BY log_created DESC LIMIT 1",
        limits::RECENT_UNDOS,
        undecided::has_any(keys)
    );
    let rows = pool.read_undo_log(query).await?;
    let Some(row) = rows.first() else {
        return Ok(None);
    };
    let (xid, age): (i64, i64) = FromRow::from_row(row).map_err(Error::database(CHECKING))?;
    // Both durations end at about the same time, so the two clocks need not agree.
    let elapsed = clock::now().saturating_duration_since(began);
    let is_later = u64::try_from(age).is_ok_and(|age| Duration::from_micros(age) <= elapsed);
    Ok(Xid::from_u64(xid.cast_unsigned()).filter(|_| is_later))
}

/// All records of the transactions that have undone one of the keys since the snapshot. The upper bound
/// leaves out the ids in another server's dump.
async fn records(pool: &AtPool, check: &Check) -> Result<Vec<Record>, sqlx::Error> {
    let [unassigned, running, _] = arguments(check);
    let query = format!(
        "SET LOCAL enable_seqscan = off; SET LOCAL jit = off;
         SELECT xid, undone_by, row_keys, written_by FROM undo_log WHERE xid = ANY (ARRAY(
           SELECT xid FROM undo_log WHERE row_keys IS NOT NULL AND ({})
             AND (undone_by = ANY ('{running}') OR undone_by >= {unassigned}
               AND undone_by < pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text::bigint)))",
        undecided::has_any(&check.1)
    );
    let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(pool.phase_two());
    let record = |row: &PgRow| {
        Ok(Record {
            xid: row.try_get(0)?,
            undone_by: row.try_get(1)?,
            row_keys: row.try_get(2)?,
            written_by: row.try_get(3)?,
        })
    };
    rows.await?.iter().map(record).collect()
}

/// Whether a statement with these names may read a table that it does not name.
async fn hides_tables(pool: &AtPool, names: Names) -> Result<bool, sqlx::Error> {
    let array = |names: &mut dyn Iterator<Item = &str>| {
        let names = Vec::from_iter(names.map(literal));
        format!("ARRAY[{}]::name[]", names.join(", "))
    };
    let query = include_str!("undone/hides_tables.sql").replacen(
        "$names",
        &format!(
            "{}, {}",
            array(&mut names.read().chain(names.called())),
            array(&mut names.written())
        ),
        1,
    );
    let row = sqlx::raw_sql(AssertSqlSafe(query)).fetch_one(pool.phase_two());
    row.await?.try_get(0)
}

impl Branch {
    /// Checks that none of the branch's rows was undone after it may have seen a change. With an undo
    /// record, the commit message first looks for any undo, which usually saves a round trip.
    pub(super) async fn check_undone(
        &mut self,
        pool: &AtPool,
        locks: &RowLocks,
        has_record: bool,
    ) -> Result<(), Error> {
        let mut checks = pool.first_reads().checks(self.xid, &mut self.basis, locks);
        if has_record && !self.own.keeps_snapshot && !self.basis.spans_wait {
            self.own.check = checks.pop();
        }
        for check in &checks {
            Box::pin(self.check_unseen(pool, check)).await?;
        }
        Ok(())
    }

    /// Fails if the branch may have seen a change of a transaction that has undone one of these keys.
    pub(super) async fn check_unseen(&self, pool: &AtPool, check: &Check) -> Result<(), Error> {
        let records = records(pool, check)
            .await
            .map_err(Error::database(CHECKING))?;
        let (reader, hides_tables) = ((self.xid, &self.basis), |names| hides_tables(pool, names));
        let seen = (pool.first_reads()).seen_undo(reader, (check, records), hides_tables);
        match seen.await.map_err(Error::database(CHECKING))? {
            Some(undone) => Err(self.basis.stale_read(undone)),
            None => Ok(()),
        }
    }

    /// Whether a commit message has failed only for an undo of which the branch has seen nothing. It
    /// may then be sent again without that check.
    pub(super) async fn is_cleared(&self, pool: &AtPool, error: &sqlx::Error) -> bool {
        match self
            .own
            .check
            .as_ref()
            .filter(|_| undone_in(error).is_some())
        {
            Some(check) => Box::pin(self.check_unseen(pool, check)).await.is_ok(),
            None => false,
        }
    }
}

/// The transaction whose undo has made [`CHECK`] fail.
pub(super) fn undone_in(error: &sqlx::Error) -> Option<Xid> {
    let holder = error.as_database_error()?.table()?.parse().ok();
    holder.filter(|_| sql_state(error).as_deref() == Some(WAS_UNDONE))
}

/// Translates a failure of [`CHECK`] into [`Error::StaleRead`], and leaves other errors unchanged.
pub(super) fn explain(error: Error, basis: &Basis) -> Error {
    let undone = match &error {
        Error::Database { source, .. } => undone_in(source),
        _ => None,
    };
    undone.map_or(error, |undone| basis.stale_read(undone))
}

pub(super) fn snapshot_in(row: &PgRow) -> Option<Snapshot> {
    Snapshot::parse(row.try_get("accede_snapshot").ok()?)
}

/// Records in `basis` what a statement reads and overwrites. `query` is the statement's text, or
/// `None` if the statement may write although it is planned as a read.
fn note(basis: &mut Basis, plan: &Plan, query: Option<&SqlStr>) {
    match plan {
        Plan::Command | Plan::Setting(_) => {}
        Plan::Locking {
            locks_only_keys: true,
            ..
        } => note(basis, &Plan::Read, query),
        Plan::Read | Plan::Locking { .. } => {
            basis.note_select(matches!(plan, Plan::Read), query);
            basis.assigned.extend(query.is_none().then(|| "".into()));
        }
        Plan::Unparsed(_) => note(basis, &Plan::Read, None),
        Plan::Write(plan) => {
            basis.note_write(plan.reads, plan.assigns.then_some(&plan.table.name));
            basis.returns |= plan.reads && plan.returns;
        }
        Plan::Captured(plan) => {
            basis.reads = true;
            note(basis, plan, None);
        }
        Plan::Counted(plan, _) => {
            basis.reads = true;
            note(basis, plan, query);
        }
    }
}

impl AtPool {
    /// Records a database snapshot before `xid` reads outside any local transaction, so that a
    /// later write can detect rows that were undone since.
    pub(super) async fn note_read(
        &self,
        xid: Xid,
        statement: &Statement,
    ) -> Result<(), sqlx::Error> {
        let access = self.access(statement.sql.as_str(), statement.has_arguments());
        let mut basis = Basis::default();
        self.note_undos(Some(xid), &mut basis, &access);
        let snapshot = match self.first_reads().current(xid) {
            Some(current) => Some(current),
            None => {
                let lookup_query = Statement::own(SNAPSHOT.to_owned(), Default::default());
                let steps: Vec<_> = self.fetch_direct(lookup_query).try_collect().await?;
                let mut rows = steps.into_iter().filter_map(Either::right);
                rows.find_map(|row| snapshot_in(&row))
            }
        };
        if let Some(snapshot) = snapshot {
            basis.snapshot = Some(snapshot.clone());
            self.first_reads().note(xid, snapshot);
            if !self.guards_searches() {
                (self.first_reads()).note_source(Some(xid), &mut basis, access.reads.clone());
            }
        }
        Ok(())
    }
}

impl AtConnection {
    /// Records what the next statement reads and overwrites, for the check at commit that no row
    /// was undone after it was read.
    pub(super) fn note_statement(&mut self, sql: Option<&SqlStr>, plan: &Plan) {
        let Some(Branch { basis, xid, .. }) = &mut self.branch else {
            return;
        };
        note(basis, plan, sql);
        self.pool.first_reads().reuse_snapshot(*xid, basis);
    }

    /// Stores the database snapshot in `rows`, if any, as the time of the branch's first read,
    /// unless it already has one.
    pub(super) fn keep_snapshot(&mut self, rows: &[PgRow]) {
        let basis = &mut self.own_branch().basis;
        basis.snapshot = basis
            .snapshot
            .take()
            .or_else(|| rows.iter().find_map(snapshot_in));
    }

    /// Queries the database's current snapshot before the branch's first read, unless it was
    /// returned with BEGIN.
    pub(super) async fn take_snapshot(&mut self) -> Result<(), sqlx::Error> {
        if self.own_branch().basis.needs_snapshot() {
            let row = self.fetch_row(SNAPSHOT.to_owned()).await?;
            self.keep_snapshot(&[row]);
        }
        // Above READ COMMITTED, the database returns the same snapshot again.
        let basis = &mut self.own_branch().basis;
        if basis.is_reading && std::mem::take(&mut basis.is_outdated) {
            let row = self.fetch_row(SNAPSHOT.to_owned()).await?;
            self.own_branch().basis.renewed = snapshot_in(&row);
        }
        if let Some(Branch { basis, xid, .. }) = &mut self.branch {
            self.pool.first_reads().note_returned(*xid, basis);
        }
        Ok(())
    }
}
