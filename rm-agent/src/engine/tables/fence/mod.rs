//! Fences: rows in the application's database that make each step of a branch idempotent and reject
//! late steps, in every mode. [`Fences`] hides the differences between databases.

mod table;
mod transaction;

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use uuid::Uuid;

#[cfg(test)]
pub(crate) use table::promises;
pub use transaction::FencedTransaction;

use crate::engine::{
    phase_two::finish::{BranchKey, PhaseTwoError},
    transaction::{outcome::NotCommitted, watch::Watched},
};
use crate::error::Error;

/// The progress of a branch, as recorded in its fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    /// Phase one took effect.
    Tried,
    /// Phase two took effect, as a commit.
    Confirmed,
    /// Phase two took effect, as a rollback.
    Cancelled,
    /// The branch was rolled back before its phase one took effect, so phase one is now blocked
    /// permanently.
    Barred,
    /// 3PC only: the branch has recorded that the commit is decided.
    PreCommitted,
    /// A saga step is running. This status is never committed, so only the step's own transaction
    /// sees it.
    Running,
}

impl Status {
    /// The value stored in the `status` column.
    pub(crate) const fn column(self) -> i16 {
        match self {
            Self::Tried => crate::engine::phase_two::finish::LIVE,
            Self::Confirmed => 1,
            Self::Cancelled => 2,
            Self::Barred => 3,
            Self::PreCommitted => crate::engine::phase_two::finish::PRE_COMMITTED,
            Self::Running => 5,
        }
    }

    pub(crate) fn read(column: i64) -> Result<Self, PhaseTwoError> {
        let known = [
            Self::Tried,
            Self::Confirmed,
            Self::Cancelled,
            Self::Barred,
            Self::PreCommitted,
            Self::Running,
        ];
        known
            .into_iter()
            .find(|status| i64::from(status.column()) == column)
            .ok_or_else(|| {
                PhaseTwoError::stuck(format!(
                    "accede_fence has the status {column}, which this library does not \
                     recognize: upgrade the service, then repair with retry"
                ))
            })
    }

    /// The status as shown in messages.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Tried => "tried",
            Self::Confirmed => "confirmed",
            Self::Cancelled => "cancelled",
            Self::Barred => "cancelled before it was tried",
            Self::PreCommitted => "pre-committed",
            Self::Running => "in progress",
        }
    }
}

/// A TCC or 3PC branch whose phase one (its try) is about to commit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tried<'a> {
    pub(crate) key: BranchKey,
    pub(crate) resource: &'a str,
    /// When the registration was sent.
    pub(crate) sent: Instant,
    /// How long after `sent` the local commit is still allowed.
    pub(crate) give_up: Duration,
    /// The branch's arguments, which are stored in the fence row for later phases.
    pub(crate) payload: Option<&'a [u8]>,
}

/// A 3PC branch that has promised to commit, and is neither committed nor aborted yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Promise {
    pub(crate) key: BranchKey,
    pub(crate) is_pre_committed: bool,
    /// The time since the branch's last phase, by the database's clock.
    pub(crate) age: Duration,
    /// The arguments that the branch was called with.
    pub(crate) payload: Vec<u8>,
}

impl Promise {
    /// Reads a row: XID and branch, status, age in milliseconds, payload.
    fn read(
        (xid, branch): (i64, i64),
        status: i64,
        age_ms: i64,
        payload: Option<Vec<u8>>,
    ) -> Option<Self> {
        Some(Self {
            key: BranchKey::read(xid, branch)?,
            is_pre_committed: status == i64::from(Status::PreCommitted.column()),
            age: Duration::from_millis(u64::try_from(age_ms).unwrap_or_default()),
            payload: payload.unwrap_or_default(),
        })
    }
}

/// A local transaction that has locked a fence row, and that row's status.
pub(crate) type Opened<T> = Result<(T, Status), PhaseTwoError>;

/// A database that stores fences.
pub(crate) trait Fences: Watched + 'static {
    /// The local transaction that is passed to the application's handlers.
    type Transaction: Send + 'static;

    /// Begins the local transaction of a TCC or 3PC branch's phase one, with `lock_wait` as its
    /// lock wait timeout.
    fn begin(&self, lock_wait: Duration) -> BoxFuture<'_, Result<Self::Transaction, Error>>;

    /// Begins the local transaction of a saga step or a message handler, on a connection from the
    /// separate pool for saga steps.
    fn begin_step(
        &self,
        lock_wait: Duration,
    ) -> BoxFuture<'_, Result<Self::Transaction, PhaseTwoError>>;

    /// Assigns the local transaction to this branch.
    fn join(transaction: &mut Self::Transaction, key: BranchKey);

    /// The database session that runs the transaction, if known.
    fn backend(transaction: &Self::Transaction) -> Option<i64>;

    /// Writes the fence row and commits durably, unless a rollback has already blocked the branch,
    /// or its deadline has passed on the database's clock.
    fn commit_tried<'t>(
        &'t self,
        transaction: &'t mut Self::Transaction,
        tried: Tried<'t>,
    ) -> BoxFuture<'t, Result<(), NotCommitted>>;

    /// Begins a phase-two transaction and locks the branch's fence row. A missing row is inserted
    /// as `Barred`, which blocks a late phase one. Never reads before it inserts: with gap locks,
    /// two agents that did so would deadlock.
    fn open<'t>(
        &'t self,
        key: BranchKey,
        resource: &'t str,
    ) -> BoxFuture<'t, Opened<Self::Transaction>>;

    /// Locks the fence row in a transaction from [`begin_step`](Self::begin_step), inserting it as
    /// [`Status::Running`] if it is missing.
    fn claim<'t>(
        &'t self,
        transaction: &'t mut Self::Transaction,
        key: BranchKey,
        resource: &'t str,
    ) -> BoxFuture<'t, Result<Status, PhaseTwoError>>;

    /// Reads the payload from the fence row, which this transaction has locked.
    fn payload<'t>(
        &'t self,
        transaction: &'t mut Self::Transaction,
        key: BranchKey,
    ) -> BoxFuture<'t, Result<Option<Vec<u8>>, PhaseTwoError>>;

    /// Records in the inbox that a subscription has received a message. Returns false if that is
    /// already recorded. Waits for a concurrent transaction that records the same message.
    fn receive<'t>(
        &'t self,
        transaction: &'t mut Self::Transaction,
        message: Uuid,
        subscription: &'t str,
    ) -> BoxFuture<'t, Result<bool, PhaseTwoError>>;

    /// Durably commits the transaction of a message handler.
    fn commit_received<'t>(
        &'t self,
        transaction: &'t mut Self::Transaction,
    ) -> BoxFuture<'t, Result<(), PhaseTwoError>>;

    /// Updates the fence row's status and payload, if given, and commits durably.
    fn close_fence<'t>(
        &'t self,
        transaction: &'t mut Self::Transaction,
        key: BranchKey,
        status: Option<Status>,
        payload: Option<&'t [u8]>,
    ) -> BoxFuture<'t, Result<(), PhaseTwoError>>;

    /// Lists a 3PC action's branches that have voted yes or are pre-committed, and have been
    /// unchanged for `older_than`, oldest first.
    fn promises<'t>(
        &'t self,
        resource: &'t str,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'t, Result<Vec<Promise>, PhaseTwoError>>;

    /// Rolls back, and closes the connection if that fails.
    fn roll_back(transaction: &mut Self::Transaction) -> BoxFuture<'_, ()>;

    /// Converts a handler's database error into a phase-two error. The error never marks the branch
    /// as stuck, because only the handler knows whether a failure is permanent.
    fn failure(error: &sqlx::Error) -> PhaseTwoError;
}
