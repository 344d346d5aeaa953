//! Fails a branch whose rows were undone after they were read: see [`reads`](crate::store::reads).
//!
//! An undo record carries hashes of its row locks, and a trigger notes in it which transaction has
//! undone it. The branch holds its rows' locks when it checks, so no undo can slip past.

use accede_proto::Xid;
use futures_util::TryStreamExt as _;
use sqlx::{AssertSqlSafe, Either, Row as _, SqlStr, postgres::PgRow};

use super::{AtConnection, AtPool, Branch, Statement, plan::Plan};
use crate::{
    at::lock_key::{self, hash},
    error::{Error, sql_state},
    registrar::RowLocks,
    store::reads::{Basis, Check, Snapshot},
};

/// The SQL function, from migration 0008, that fails if one of the given keys was undone.
pub(super) const CHECK: &str = "accede_check_undone";

/// The SQLSTATE that [`CHECK`] raises.
const WAS_UNDONE: &str = "AC002";

pub(super) const SNAPSHOT: &str =
    "SELECT pg_catalog.pg_current_snapshot()::text AS accede_snapshot";

/// The value for `undo_log.row_keys`: hashes of the rows that the undo would restore, and of their
/// tables.
pub(super) fn row_keys(branch: &Branch, locks: &RowLocks) -> String {
    let tables = branch.changes.tables();
    let tables = tables.iter().map(|table| hash(&lock_key::of_table(table)));
    let rows = locks
        .exclusive
        .iter()
        .chain(locks.escrow.iter().map(|lock| &lock.key));
    array(rows.map(|key| hash(key)).chain(tables))
}

/// An array of integers, in text format.
pub(super) fn array(numbers: impl Iterator<Item = i64>) -> String {
    let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
    format!("{{{}}}", numbers.join(","))
}

/// The arguments of [`CHECK`], in text format.
pub(super) fn arguments((since, keys): &Check) -> [String; 3] {
    let [running, keys] = [&since.running, keys].map(|list| array(list.iter().copied()));
    [since.unassigned.to_string(), running, keys]
}

/// A statement that fails if one of the keys was undone.
pub(super) fn statement(check: &Check) -> String {
    format!("SELECT {CHECK}('{}')", arguments(check).join("', '"))
}

/// Checks that none of the keys in `check` was undone. Runs on a phase-two connection, whose new
/// snapshot sees the latest undos.
pub(super) async fn check_on_own_connection(pool: &AtPool, check: &Check) -> Result<(), Error> {
    let checked = sqlx::raw_sql(AssertSqlSafe(statement(check)))
        .execute(pool.phase_two())
        .await;
    checked
        .map(drop)
        .map_err(Error::database("checking for undone rows"))
}

/// Checks that none of the keys in `basis` was undone since its snapshot.
pub(super) async fn check_basis(pool: &AtPool, basis: &Basis) -> Result<(), Error> {
    match &basis.snapshot {
        Some(since) if !basis.keys.is_empty() => {
            check_on_own_connection(pool, &(since.clone(), basis.keys.clone())).await
        }
        _ => Ok(()),
    }
}

impl Branch {
    /// Checks that none of the branch's rows was undone since it was read. With an undo record, the
    /// usual check is deferred to the commit message, which saves a round trip.
    pub(super) async fn check_undone(
        &mut self,
        pool: &AtPool,
        locks: &RowLocks,
        has_record: bool,
    ) -> Result<(), Error> {
        if !self.own.tracks_undos {
            return Ok(());
        }
        let mut checks = pool.first_reads().checks(self.xid, &mut self.basis, locks);
        if has_record && !self.own.keeps_snapshot {
            self.own.check = checks.pop();
        }
        for check in &checks {
            let checked = check_on_own_connection(pool, check).await;
            checked.map_err(|error| explain(error, &self.basis))?;
        }
        Ok(())
    }
}

/// Translates a failure of [`CHECK`] into [`Error::StaleRead`], and leaves other errors unchanged.
pub(super) fn explain(error: Error, basis: &Basis) -> Error {
    let undone = match &error {
        Error::Database { source, .. } if sql_state(source).as_deref() == Some(WAS_UNDONE) => {
            let holder = source.as_database_error().and_then(|error| error.table());
            holder.and_then(|holder| holder.parse().ok())
        }
        _ => None,
    };
    undone.map_or(error, |undone| basis.stale_read(undone))
}

fn snapshot_in(row: &PgRow) -> Option<Snapshot> {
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
    pub(super) async fn note_read(&self, xid: Xid) -> Result<(), sqlx::Error> {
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
            self.first_reads().note(xid, snapshot);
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
        if let Some(Branch { basis, xid, .. }) = &mut self.branch {
            self.pool.first_reads().note_returned(*xid, basis);
        }
        Ok(())
    }
}
