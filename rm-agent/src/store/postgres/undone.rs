//! Fails a branch whose rows were undone after they were read: see [`reads`](crate::store::reads).
//!
//! An undo record carries hashes of its row locks, and a trigger notes in it which transaction has
//! undone it. The branch holds its rows' locks when it checks, so no undo can slip past.

use accede_proto::Xid;
use futures_util::TryStreamExt as _;
use sqlx::{AssertSqlSafe, Either, Row as _, postgres::PgRow};

use super::{AtConnection, AtPool, Branch, Statement, plan::Plan};
use crate::{
    at::lock_key::{self, hash},
    error::{Error, sql_state},
    registrar::{LockKey, RowLocks},
    store::reads::{Basis, Snapshot},
};

/// The function of migration 0008.
pub(super) const CHECK: &str = "accede_check_undone";

/// What it raises.
const WAS_UNDONE: &str = "AC002";

pub(super) const SNAPSHOT: &str =
    "SELECT pg_catalog.pg_current_snapshot()::text AS accede_snapshot";

/// The keys of a branch, as array literals.
#[derive(Debug, Default)]
pub(super) struct RowKeys {
    /// The rows that its undo would restore, and their tables.
    pub(super) recorded: String,
    /// The rows that must not have been undone. Additions in escrow build on no value.
    pub(super) checked: String,
}

impl RowKeys {
    pub(super) fn of(branch: &Branch, locks: &RowLocks) -> Self {
        let tables = branch.changes.tables();
        let tables = tables.iter().map(|table| lock_key::of_table(table).into());
        let tables: Vec<LockKey> = tables.collect();
        let escrow = locks.escrow.iter().map(|lock| &lock.key);
        Self {
            recorded: hashes(locks.exclusive.iter().chain(escrow).chain(&tables)),
            checked: hashes(locks.exclusive.iter().chain(&locks.shared)),
        }
    }
}

pub(super) fn hashes<'a>(keys: impl IntoIterator<Item = &'a LockKey>) -> String {
    array(keys.into_iter().map(|key| hash(key)))
}

fn array(numbers: impl Iterator<Item = i64>) -> String {
    let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
    format!("{{{}}}", numbers.join(","))
}

/// The arguments of [`CHECK`], in text format.
pub(super) fn arguments(since: &Snapshot, keys: &str) -> [String; 3] {
    let running = array(since.running.iter().copied());
    [since.unassigned.to_string(), running, keys.to_owned()]
}

/// A statement that fails if one of these keys was undone.
pub(super) fn check(since: &Snapshot, keys: &str) -> String {
    format!("SELECT {CHECK}('{}')", arguments(since, keys).join("', '"))
}

/// Names the failure of [`CHECK`], and leaves other errors as they are.
pub(super) fn explain(error: Error, basis: &Basis) -> Error {
    let undone = match &error {
        Error::Database { source, .. } if sql_state(source).as_deref() == Some(WAS_UNDONE) => {
            let holder = source.as_database_error().and_then(|error| error.table());
            holder.and_then(|holder| holder.parse().ok())
        }
        _ => None,
    };
    undone.map_or(error, |undone| Error::StaleRead {
        undone,
        is_read_again: basis.is_renewed_by_retry(),
    })
}

fn snapshot_in(row: &PgRow) -> Option<Snapshot> {
    Snapshot::parse(row.try_get("accede_snapshot").ok()?)
}

fn note(basis: &mut Basis, plan: &Plan, is_captured: bool) {
    match plan {
        Plan::Command | Plan::Setting(_) => {}
        Plan::Read => {
            (basis.reads, basis.returns, basis.assigns) = (true, true, true);
            // With the capture, it may be a write in disguise.
            basis.has_queried |= !is_captured;
        }
        Plan::Locking { .. } => (basis.has_queried, basis.assigns) = (true, true),
        Plan::Write(plan) => {
            basis.reads |= plan.reads;
            basis.assigns |= plan.assigns;
        }
        Plan::Captured(plan) => {
            basis.reads = true;
            note(basis, plan, true);
        }
        Plan::Counted(plan, _) => {
            basis.reads = true;
            note(basis, plan, is_captured);
        }
    }
}

impl AtPool {
    /// Takes a snapshot ahead of a read that runs outside of any local transaction.
    pub(super) async fn note_read(&self, xid: Xid) -> Result<(), sqlx::Error> {
        let snapshot = match self.first_reads().first(xid) {
            Some(first) => Some(first),
            None => {
                let ask = Statement::own(SNAPSHOT.to_owned(), Default::default());
                let steps: Vec<_> = self.fetch_straight(ask).try_collect().await?;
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
    /// Notes what the next statement may build on.
    pub(super) fn note_statement(&mut self, plan: &Plan) {
        let first = self
            .xid()
            .and_then(|xid| self.pool.first_reads().first(xid));
        let basis = &mut self.own_branch().basis;
        basis.follows_reads.get_or_insert(first.is_some());
        note(basis, plan, false);
        if basis.returns && basis.snapshot.is_none() {
            basis.snapshot = first;
        }
    }

    /// Keeps the snapshot that is among these rows, if any.
    pub(super) fn keep_snapshot(&mut self, rows: &[PgRow]) {
        let basis = &mut self.own_branch().basis;
        basis.snapshot = basis
            .snapshot
            .take()
            .or_else(|| rows.iter().find_map(snapshot_in));
    }

    /// Takes the snapshot that the next statement needs, unless it came with BEGIN.
    pub(super) async fn take_snapshot(&mut self) -> Result<(), sqlx::Error> {
        if self.own_branch().basis.needs_snapshot() {
            let row = self.ask(SNAPSHOT.to_owned()).await?;
            self.keep_snapshot(&[row]);
        }
        let xid = self.xid();
        let basis = &mut self.own_branch().basis;
        let returned = std::mem::take(&mut basis.returns).then(|| basis.snapshot.clone());
        if let (Some(xid), Some(snapshot)) = (xid, returned.flatten()) {
            self.pool.first_reads().note(xid, snapshot);
        }
        Ok(())
    }

    /// Checks a local transaction that ends without an undo record, in a round trip of its own.
    pub(super) async fn check_undone(&mut self, branch: &Branch) -> Result<(), Error> {
        let Some(since) = branch.basis.since(self.pool.first_reads(), branch.xid) else {
            return Ok(());
        };
        let locks = branch.changes.locks();
        if locks.is_empty() || !branch.own.tracks_undos {
            return Ok(());
        }
        let check = check(&since, &RowKeys::of(branch, &locks).checked);
        let check = AssertSqlSafe(format!("{}{check}", branch.own.names.back()));
        let checked = sqlx::raw_sql(check).execute(self.held.get()).await;
        let checked = checked.map_err(Error::database("committing the branch"));
        checked
            .map(drop)
            .map_err(|error| explain(error, &branch.basis))
    }
}
