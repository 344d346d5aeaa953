//! The requests that a branch sends to the coordinator in phase one.
//!
//! The AT engine uses only this trait. The real implementation is the agent's session; benchmarks
//! substitute an in-process one to measure the coordinator's cost.

mod error;
pub(crate) mod held;
pub(crate) mod quiet;
pub(crate) mod turns;

use std::{sync::Arc, time::Duration};

use accede_proto::{
    Xid,
    v1::{
        AskWriters, AwaitWriters, AwaitedWriters, LockWaitsSeen, Mode, Victim, Writers,
        branch_request,
    },
};
use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use error::{RefusalCode, Refused};

use self::held::{Hold, HoldRequest, Holding};
use crate::at::{
    escrow::Delta,
    lock_key::{self, LockKeys},
    table::Table,
    undo::Changes,
};

/// The bytes of one row lock, typed and length-prefixed so that no two
/// different keys share them. Opaque to the coordinator.
pub type LockKey = Arc<[u8]>;

/// Refuses a branch if the current task is running a saga step of the same transaction.
pub(crate) fn may_join(xid: Xid, resource: &str) -> Result<(), Refused> {
    match accede_link::context::current() {
        Some(context) if context.is_step() && context.xid() == xid => Err(Refused::new(
            RefusalCode::Invalid,
            format!(
                "a saga step is running, and {resource:?} cannot join its transaction {xid} \
                 from inside it: the step may be retried, which would join twice. Do the work \
                 in the step's own local transaction, make it a step of its own, or begin \
                 another transaction for it"
            ),
        )),
        _ => Ok(()),
    }
}

/// A branch's request to join its transaction. In AT, the branch holds its local locks, its
/// statements have run, and its local transaction is still open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The transaction to join.
    pub xid: Xid,
    /// The resource name of the database or action.
    pub resource: Arc<str>,
    /// How the branch is finished.
    pub mode: Mode,
    /// All rows and unique-key values that the branch changed, sorted and without duplicates.
    pub row_locks: Vec<LockKey>,
    /// Rows in which the branch only added to columns, which it can undo by subtracting. None of
    /// them is in `row_locks`.
    pub escrow_locks: Vec<EscrowLock>,
    /// Data that the coordinator sends back with every phase-two order. Empty in AT.
    pub payload: Bytes,
    /// How long the request may wait for other transactions' row locks.
    pub wait_limit: Duration,
    /// XA only: whether the local transaction can stay open until an order decides its outcome.
    pub can_keep_open: bool,
}

/// The row locks that a branch needs. Each list is sorted, and no key is in two of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowLocks {
    /// The exclusive locks; see [`Registration::row_locks`].
    pub(crate) exclusive: Vec<LockKey>,
    /// Shared locks on rows that the branch depends on; see [`Registrar::register_sharing`].
    pub(crate) shared: Vec<LockKey>,
    /// The escrow locks; see [`Registration::escrow_locks`].
    pub(crate) escrow: Vec<EscrowLock>,
}

impl RowLocks {
    pub(crate) fn is_empty(&self) -> bool {
        self.exclusive.is_empty() && self.shared.is_empty() && self.escrow.is_empty()
    }

    /// The values of `undo_log.row_keys` that show a conflict with one of these locks.
    pub(crate) fn record_keys(&self) -> Vec<i64> {
        let written = self.exclusive.iter().map(|key| lock_key::hash(key));
        let written = written.flat_map(|hash| [hash, lock_key::relied_on(hash)]);
        let shared = self.shared.iter().map(|key| lock_key::hash(key));
        written.chain(shared).collect()
    }
}

impl From<&LockKeys> for RowLocks {
    fn from(keys: &LockKeys) -> Self {
        let shared = keys.shared.difference(&keys.exclusive);
        Self {
            exclusive: keys
                .exclusive
                .iter()
                .map(|key| key.as_slice().into())
                .collect(),
            shared: shared.map(|key| key.as_slice().into()).collect(),
            escrow: Vec::new(),
        }
    }
}

impl From<&Changes> for RowLocks {
    fn from(changes: &Changes) -> Self {
        let escrow = changes.escrow_rows();
        let mut locks = Self::from(changes.locks());
        locks.exclusive.retain(|key| !escrow.contains_key(&**key));
        locks.escrow = escrow
            .into_iter()
            .map(|(key, (table, deltas))| EscrowLock {
                key: key.into(),
                columns: column_deltas(table, &deltas),
            })
            .collect();
        locks
    }
}

/// Converts deltas to the form that the coordinator receives, sorted by column name.
fn column_deltas(table: &Table, deltas: &[Delta]) -> Vec<ColumnDelta> {
    let mut columns: Vec<ColumnDelta> = deltas
        .iter()
        .map(|change| ColumnDelta {
            column: Arc::clone(&table.columns[change.column].name),
            delta: change.delta,
            value: change.value,
            lower: change.bounds.lower,
            upper: change.bounds.upper,
        })
        .collect();
    columns.sort_by(|a, b| a.column.cmp(&b.column));
    columns
}

/// A request to check whether global transactions can still undo rows that a local transaction has
/// locked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowCheck {
    /// The caller's global transaction, if any, whose own locks are ignored.
    pub xid: Option<Xid>,
    /// The database's resource name.
    pub resource: Arc<str>,
    /// The rows, sorted and without duplicates.
    pub row_locks: Vec<LockKey>,
    /// How long the request may wait for other transactions to release these row locks.
    pub wait_limit: Duration,
}

/// A lock on a row that several transactions can add to concurrently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EscrowLock {
    /// The row's lock key.
    pub key: LockKey,
    /// The amounts added to each column, sorted by column name.
    pub columns: Vec<ColumnDelta>,
}

/// The amount that a branch added to a numeric column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnDelta {
    /// The column's name.
    pub column: Arc<str>,
    /// The amount, negative for a subtraction.
    pub delta: i64,
    /// The resulting value, read under the branch's local lock.
    pub value: i64,
    /// The column's lower bound.
    pub lower: i64,
    /// The column's upper bound.
    pub upper: i64,
}

/// An accepted [`Registration`]. Commit locally, then call [`Registrar::done`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registered {
    /// The branch number within its transaction, starting at 1.
    pub branch: u32,
    /// The local commit must happen within this time, counted from when the
    /// registration was sent, or not at all.
    pub give_up: Duration,
    /// Whether the local transaction stays open until an order arrives. It may be prepared earlier,
    /// which is reported with [`Registrar::done`].
    pub keep_open: bool,
}

/// Sends requests to the coordinator on behalf of branches in phase one.
pub trait Registrar: Send + Sync + 'static {
    /// Registers a branch and acquires all of its row locks or none. Resolves when the request is
    /// granted or refused, at the latest shortly after the wait limit.
    ///
    /// If the returned future is dropped or fails, the implementation withdraws the registration,
    /// even one that is still in flight, so the caller only has to roll back locally. The caller
    /// must not have committed before it drops the future or sees the error.
    fn register(&self, registration: Registration) -> BoxFuture<'_, Result<Registered, Refused>>;

    /// Like [`register`](Self::register), for a branch that also takes shared locks on keys that
    /// others must not change. `shared` is sorted, has no duplicates, and contains no key of the
    /// registration.
    ///
    /// The default implementation ignores `shared`.
    fn register_sharing(
        &self,
        registration: Registration,
        shared: Vec<LockKey>,
    ) -> BoxFuture<'_, Result<Registered, Refused>> {
        drop(shared);
        self.register(registration)
    }

    /// Registers a held branch for `accede proxy`. It is not part of this crate's stable API.
    #[doc(hidden)]
    fn hold(&self, request: HoldRequest) -> BoxFuture<'_, Result<Hold<Holding>, Refused>> {
        drop(request);
        let refused = Refused::new(RefusalCode::Invalid, "only an agent can hold branches");
        Box::pin(std::future::ready(Err(refused)))
    }

    /// Waits briefly until the coordinator has logged that this branch is
    /// [doomed](Self::doomed). It is not part of this crate's stable API.
    #[doc(hidden)]
    fn confirm_doom(&self, xid: Xid, branch: u32, detail: String) -> BoxFuture<'_, ()> {
        drop((xid, branch, detail));
        Box::pin(std::future::ready(()))
    }

    /// Applies backpressure to a new branch that will be prepared: waits, for a limited time, while
    /// the database has many prepared transactions that are decided but not finished.
    fn caught_up<'a>(&'a self, resource: &'a str) -> BoxFuture<'a, ()> {
        let _ = resource;
        Box::pin(std::future::ready(()))
    }

    /// Waits until no other transaction holds locks on the rows, without acquiring them. The caller
    /// holds their local locks.
    fn check_locks(&self, check: RowCheck) -> BoxFuture<'_, Result<(), Refused>>;

    /// Like [`check_locks`](Self::check_locks), for rows that the caller depends on but does not
    /// change, so others may hold shared locks on them. The default implementation waits for shared
    /// locks too.
    fn check_shared_locks(&self, check: RowCheck) -> BoxFuture<'_, Result<(), Refused>> {
        self.check_locks(check)
    }

    /// Selects the transactions that are known to undo nothing any more. It is not part of this
    /// crate's stable API.
    #[doc(hidden)]
    fn settled<'a>(&'a self, resource: &'a str, xids: &'a [Xid]) -> BoxFuture<'a, Vec<Xid>> {
        let _ = (resource, xids);
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Selects the transactions that are known to accept no more branches. It is not part of this crate's
    /// stable API.
    #[doc(hidden)]
    fn ended<'a>(&'a self, resource: &'a str, xids: &'a [Xid]) -> BoxFuture<'a, Vec<Xid>> {
        let _ = (resource, xids);
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Lists at least the branches that can still undo rows of some tables, if the coordinator can tell.
    /// It is not part of this crate's stable API.
    #[doc(hidden)]
    fn writers(&self, question: AskWriters) -> BoxFuture<'_, Option<Writers>> {
        drop(question);
        Box::pin(std::future::ready(None))
    }

    /// Waits for the writers whose rows match a search, and for a lost coordinator up to `patience`. It
    /// is not part of this crate's stable API.
    #[doc(hidden)]
    fn await_writers(
        &self,
        request: AwaitWriters,
        patience: Duration,
    ) -> BoxFuture<'_, Result<AwaitedWriters, Refused>> {
        drop((request, patience));
        let refused = Refused::new(RefusalCode::Invalid, "only an agent can wait for writers");
        Box::pin(std::future::ready(Err(refused)))
    }

    /// Sends a report about hidden rows, and waits for a lost coordinator up to `patience`. It is not part of
    /// this crate's stable API.
    #[doc(hidden)]
    fn report(
        &self,
        report: branch_request::Body,
        patience: Duration,
    ) -> BoxFuture<'_, Result<(), Refused>> {
        drop((report, patience));
        Box::pin(std::future::ready(Ok(())))
    }

    /// Present if searches wait for undecided rows. It is not part of this crate's stable API.
    #[doc(hidden)]
    fn quiet_tables(&self) -> Option<&quiet::QuietTables> {
        None
    }

    /// Whether the coordinator can be reached now. It is not part of this crate's stable API.
    #[doc(hidden)]
    fn is_connected(&self) -> bool {
        true
    }

    /// Reports that the local commit is durable. Never blocks, and is resent after a reconnect.
    fn done(&self, xid: Xid, branch: u32);

    /// Reports that the branch was registered but its local transaction definitely rolled back.
    fn withdrawn(&self, xid: Xid, branch: u32);

    /// Reports that the transaction is waiting for a database lock or a connection.
    ///
    /// The holder may itself be waiting for this transaction at the coordinator, and backs off when
    /// the coordinator receives this report. Never blocks. The report is repeated while the wait
    /// lasts, so losing one is harmless.
    fn blocked(&self, xid: Xid);

    /// The turns in which writers wait for rows before they lock them. It is not part of this crate's
    /// stable API.
    #[doc(hidden)]
    fn turns(&self) -> Option<&Arc<turns::Turns>> {
        None
    }

    /// Reports who blocks whom in a database. Returns the waiters that were rolled back to end a
    /// deadlock, or `None` without a response.
    #[doc(hidden)]
    fn lock_waits(&self, seen: LockWaitsSeen) -> BoxFuture<'_, Option<Vec<Victim>>> {
        drop(seen);
        Box::pin(std::future::ready(None))
    }

    /// Reports, for operators, which lock the undo of a branch is waiting for, and behind whom.
    #[doc(hidden)]
    fn undo_waits(&self, wait: accede_proto::v1::UndoWait) -> BoxFuture<'_, ()> {
        drop(wait);
        Box::pin(std::future::ready(()))
    }

    /// Ends a registered branch without sending a report, because the response to its order already
    /// tells the coordinator the outcome.
    fn over(&self, xid: Xid, branch: u32) {
        let _ = (xid, branch);
    }

    /// Reports that the outcome of the local commit is unknown, so the transaction must roll back.
    fn doomed(&self, xid: Xid, branch: u32, detail: String);
}
