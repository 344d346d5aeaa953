//! Database-independent types for finishing branches.

use std::time::Duration;

use accede_proto::Xid;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use uuid::Uuid;

use crate::store::{pool::AtPool, tables::own_tables::OwnTables};

/// The status of a row whose branch is not finished yet, in each of the tables.
pub(in crate::store) const LIVE: i16 = 0;
/// The status of a fence whose branch has heard that the commit is decided, but not committed yet.
pub(in crate::store) const PRE_COMMITTED: i16 = 4;
/// `log_status` of a record that can be undone.
pub(in crate::store) const UNDOABLE: i16 = LIVE;
/// `log_status` of a record that was undone.
pub(in crate::store) const UNDONE: i16 = 1;
/// `log_status` of a row that keeps a branch from committing late.
pub(in crate::store) const LATE_COMMIT_MARKER: i16 = 2;

/// Names a branch in the undo log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BranchKey {
    pub(crate) xid: Xid,
    pub(crate) branch: u32,
}

impl BranchKey {
    /// As a row of ours names it.
    pub(in crate::store) fn read(xid: i64, branch: i64) -> Option<Self> {
        Some(Self {
            xid: Xid::from_u64(u64::try_from(xid).ok()?)?,
            branch: u32::try_from(branch).ok()?,
        })
    }

    pub(in crate::store) fn xid_column(self) -> i64 {
        i64::try_from(self.xid.as_u64()).expect("the top bit of an XID is never set")
    }

    pub(in crate::store) fn branch_column(self) -> i32 {
        // Branch numbers are small; the coordinator bounds them far below this.
        i32::try_from(self.branch).unwrap_or(i32::MAX)
    }
}

/// How to undo rows that are not as the branch left them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UndoPolicy {
    /// Do not: report them.
    Check,
    /// Bring them to their state before the branch all the same; an operator said so.
    Forced,
    /// Keep all rows as they are and drop the record; an operator said so.
    AcceptCurrent,
}

/// Why a branch was not finished.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PhaseTwoError {
    /// The database cannot be reached; nobody's fault, try again.
    #[error("the database cannot be reached: {reason}")]
    Unavailable {
        /// What the connection said.
        reason: String,
    },
    /// May work later.
    #[error("{reason}")]
    Failed {
        /// What was in the way.
        reason: String,
    },
    /// Will not work by itself; a person must look.
    #[error("{reason}")]
    Stuck {
        /// What is in the way and what can be done.
        reason: String,
        /// Per row and column: before, after, now. Empty if that is not the problem.
        difference: String,
        /// SQL that brings the rows to their state before the branch, if known.
        repair_statement: String,
    },
}

impl PhaseTwoError {
    pub(crate) fn stuck(reason: impl Into<String>) -> Self {
        Self::Stuck {
            reason: reason.into(),
            difference: String::new(),
            repair_statement: String::new(),
        }
    }

    /// Of an error that the database itself has not spoken of.
    pub(crate) fn of_driver(error: &sqlx::Error) -> Self {
        let reason = error.to_string();
        match error {
            sqlx::Error::Io(_)
            | sqlx::Error::Tls(_)
            | sqlx::Error::Protocol(_)
            | sqlx::Error::PoolTimedOut
            | sqlx::Error::PoolClosed
            | sqlx::Error::WorkerCrashed => Self::Unavailable { reason },
            _ => Self::Failed { reason },
        }
    }
}

/// A table with a row for each branch, in which leftovers are looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ledger {
    pub(in crate::store) table: &'static str,
    /// The column that is [`LIVE`] until the branch is finished.
    pub(in crate::store) status: &'static str,
    /// The column with the row's time.
    pub(in crate::store) time: &'static str,
}

impl Ledger {
    /// Undo records.
    pub(crate) const UNDO: Self = Self {
        table: "undo_log",
        status: "log_status",
        time: "log_created",
    };
    /// Fences.
    pub(crate) const FENCES: Self = Self {
        table: "accede_fence",
        status: "status",
        time: "created",
    };
}

/// What a row of a ledger is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeftoverKind {
    /// A record that something is still owed to: it can be undone, or was tried.
    Undo,
    /// A marker or defence row, which holds nothing to undo.
    Marker,
}

impl LeftoverKind {
    pub(in crate::store) fn of(status: i64) -> Self {
        if [LIVE, PRE_COMMITTED].map(i64::from).contains(&status) {
            Self::Undo
        } else {
            Self::Marker
        }
    }
}

/// A row of a ledger that is older than it should get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leftover {
    pub(crate) key: BranchKey,
    pub(crate) kind: LeftoverKind,
    /// By the database's clock.
    pub(crate) age: Duration,
}

/// The prepared transactions of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PreparedTransactions {
    /// The oldest of this cluster, of those that are older than they should get.
    pub(crate) old: Vec<PreparedTransaction>,
    /// All of this cluster in this database.
    pub(crate) ours: u64,
    /// How old the oldest of these is.
    pub(crate) oldest: Duration,
    /// All of the server, also those of other programs.
    pub(crate) used: u64,
    /// How many the server takes; 0: it takes none, or knows no such limit.
    pub(crate) most: u64,
}

/// A prepared transaction of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PreparedTransaction {
    pub(crate) xid: Xid,
    /// Its number, where the name tells it.
    pub(crate) branch: Option<u32>,
    /// The database's name for it.
    pub(crate) name: String,
    /// By the database's clock, or since it was seen first.
    pub(crate) age: Duration,
}

/// Whose database this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    /// Made when the tables were created.
    pub(crate) database_id: Uuid,
    /// The cluster that it belongs to, once an agent has connected.
    pub(crate) cluster_id: Option<Uuid>,
}

/// What is to be done with a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Delete its undo record, commit what it prepared, or confirm it.
    Commit,
    /// Note that its commit is decided: 3PC only.
    PreCommit,
    /// Undo it, roll back what it prepared, cancel or compensate it.
    RollBack { was_done: bool, policy: UndoPolicy },
    /// Do a step of a saga.
    Run,
    /// Prepare what is kept open: XA only.
    Prepare,
    /// Commit what is kept open in one phase: XA only.
    CommitOnePhase,
}

/// What came of work that did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The branch is finished.
    Finished,
    /// It has heard that the commit is decided.
    PreCommitted,
    /// The step is done and returned this.
    Ran(Bytes),
    /// The step cannot be done, and did nothing; what was kept open is rolled back.
    Refused(String),
    /// What was kept open is prepared.
    Prepared,
}

/// A database whose branches are finished here.
pub(crate) trait PhaseTwo: OwnTables {
    /// Durably undoes one branch. `was_done`: it reported its local commit, so its undo record must be
    /// there. A repeat finds that it was undone, and does nothing.
    fn roll_back(
        pool: &AtPool<Self>,
        branch: BranchKey,
        was_done: bool,
        policy: UndoPolicy,
    ) -> BoxFuture<'_, Result<(), PhaseTwoError>>;

    /// Durably undoes those of these branches that need neither patience nor explanations, in one
    /// local transaction, and says which.
    fn roll_back_batch<'a>(
        pool: &'a AtPool<Self>,
        branches: &'a [BranchKey],
    ) -> BoxFuture<'a, Result<Vec<BranchKey>, PhaseTwoError>>;

    /// What ends branches that the database has prepared, if it prepares any.
    fn prepares(_: &AtPool<Self>) -> Option<&dyn XaPhaseTwo> {
        None
    }
}

/// What ends branches that the database has prepared, or that are kept open for that.
pub(crate) trait XaPhaseTwo: Send + Sync {
    /// Keeps so many branches open from now on; fewer, where the pool has too few connections for
    /// that and other work.
    fn keep_open(&self, most: usize);

    /// Keeps none open any more, and prepares those that are.
    fn end_open(&self) -> BoxFuture<'_, ()>;

    /// It is another database than before, or another cluster's: prepared transactions get other
    /// names.
    fn reset_identity(&self);

    /// Durably commits a branch, which was registered with this payload.
    fn commit_prepared<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;

    /// Durably rolls a branch back, or bars it from being prepared.
    fn roll_back_prepared<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
        policy: UndoPolicy,
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;

    /// Prepares a branch that was kept open, or bars it where it is gone. Durable, as a refusal is.
    fn prepare_open<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// Commits a branch that was kept open in one phase, or bars it where it is gone. Durable, as a
    /// refusal is.
    fn commit_open<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// What there is of prepared transactions: at most `limit` of ours that are older than
    /// `older_than`.
    fn prepared(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'_, Result<PreparedTransactions, PhaseTwoError>>;
}
