//! Database-independent types for finishing branches.

use std::time::Duration;

use accede_proto::Xid;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use uuid::Uuid;

use crate::{
    engine::{pool::AtPool, tables::own_tables::OwnTables},
    error::codes::{mariadb, postgres},
};

/// The status of an unfinished branch's row, in both `undo_log` and `accede_fence`.
pub(crate) const LIVE: i16 = 0;
/// The status of a fence whose branch is pre-committed: its commit is decided but not yet done.
pub(crate) const PRE_COMMITTED: i16 = 4;
/// `log_status` of a record that can be undone.
pub(crate) const UNDOABLE: i16 = LIVE;
/// `log_status` of a record that was undone.
pub(crate) const UNDONE: i16 = 1;
/// `log_status` of a row that keeps a branch from committing late.
pub(crate) const LATE_COMMIT_MARKER: i16 = 2;

/// Names a branch in the undo log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BranchKey {
    pub(crate) xid: Xid,
    pub(crate) branch: u32,
}

impl BranchKey {
    /// Builds a key from the `xid` and `branch_id` columns of one of Accede's tables.
    pub(crate) fn read(xid: i64, branch: i64) -> Option<Self> {
        Some(Self {
            xid: Xid::from_u64(u64::try_from(xid).ok()?)?,
            branch: u32::try_from(branch).ok()?,
        })
    }

    pub(crate) fn xid_column(self) -> i64 {
        i64::try_from(self.xid.as_u64()).expect("the top bit of an XID is never set")
    }

    pub(crate) fn branch_column(self) -> i32 {
        // A branch number always fits, because the coordinator limits it to far less than
        // `i32::MAX`.
        i32::try_from(self.branch).unwrap_or(i32::MAX)
    }
}

/// How an undo treats rows that have changed since the branch wrote them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UndoPolicy {
    /// Report the changed rows as a dirty write instead of undoing the branch.
    Check,
    /// Restore the before images of the changed rows anyway, at an operator's request.
    Forced,
    /// Keep all rows as they are and drop the undo record, at an operator's request.
    AcceptCurrent,
}

/// Why a branch was not finished.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PhaseTwoError {
    /// The database is unreachable or refuses the login, through no fault of the branch. Retry.
    #[error("the database cannot be reached: {reason}")]
    Unavailable {
        /// The connection error.
        reason: String,
    },
    /// The attempt failed, but a retry may succeed.
    #[error("{reason}")]
    Failed {
        /// The cause of the failure.
        reason: String,
    },
    /// Retrying does not help; the branch needs manual repair.
    #[error("{reason}")]
    Stuck {
        /// The cause and the possible remedies.
        reason: String,
        /// The before, after and current values of each row and column. Empty unless the cause is a
        /// dirty write.
        difference: String,
        /// SQL that restores the rows' before images, if known.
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

    /// The attempt has not got a lock in time.
    pub(crate) fn locked() -> Self {
        Self::Failed {
            reason: "a local transaction holds locks on the rows; the agent will retry".to_owned(),
        }
    }

    pub(crate) fn is_locked(&self) -> bool {
        *self == Self::locked()
    }

    /// No connection could be had. Whatever the server's reason, it is not the branch's fault.
    pub(crate) fn no_connection(error: &sqlx::Error) -> Self {
        Self::Unavailable {
            reason: accede_connect::explain(error),
        }
    }

    /// Classifies an error of the driver, or of a database whose kind is unknown.
    pub(crate) fn of_driver(error: &sqlx::Error) -> Self {
        let reason = error.to_string();
        match error {
            sqlx::Error::Io(_)
            | sqlx::Error::Tls(_)
            | sqlx::Error::Protocol(_)
            | sqlx::Error::PoolTimedOut
            | sqlx::Error::PoolClosed
            | sqlx::Error::WorkerCrashed => Self::Unavailable { reason },
            _ if accede_connect::is_refused_login(error)
                || postgres::is_outage(error)
                || mariadb::is_outage(error) =>
            {
                Self::Unavailable { reason }
            }
            _ => Self::Failed { reason },
        }
    }
}

/// A table with one row per branch (`undo_log` or `accede_fence`), which is scanned for rows that
/// phase two has left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ledger {
    pub(crate) table: &'static str,
    /// The name of the status column, which is [`LIVE`] until the branch is finished.
    pub(crate) status: &'static str,
    /// The column with the row's timestamp.
    pub(crate) time: &'static str,
}

impl Ledger {
    /// The table `undo_log`.
    pub(crate) const UNDO: Self = Self {
        table: "undo_log",
        status: "log_status",
        time: "log_created",
    };
    /// The table `accede_fence`.
    pub(crate) const FENCES: Self = Self {
        table: "accede_fence",
        status: "status",
        time: "created",
    };
}

/// The kind of a row that was left behind in `undo_log` or `accede_fence`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeftoverKind {
    /// The row of an unfinished branch: an undo record, or a fence whose branch has completed phase
    /// one or is pre-committed.
    Undo,
    /// A row that only marks a branch as finished or blocks its late commit, and holds nothing to
    /// undo.
    Marker,
}

impl LeftoverKind {
    pub(crate) fn of(status: i64) -> Self {
        if [LIVE, PRE_COMMITTED].map(i64::from).contains(&status) {
            Self::Undo
        } else {
            Self::Marker
        }
    }
}

/// A row of `undo_log` or `accede_fence` that is older than expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leftover {
    pub(crate) key: BranchKey,
    pub(crate) kind: LeftoverKind,
    /// The row's age, by the database's clock.
    pub(crate) age: Duration,
}

/// The prepared transactions of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PreparedTransactions {
    /// The oldest of this cluster's prepared transactions that exceed the age threshold.
    pub(crate) old: Vec<PreparedTransaction>,
    /// The number of this cluster's prepared transactions in this database.
    pub(crate) ours: u64,
    /// The age of this cluster's oldest prepared transaction.
    pub(crate) oldest: Duration,
    /// The number of prepared transactions on the server, including those of other programs.
    pub(crate) used: u64,
    /// The server's limit on prepared transactions; 0 if it allows none or has no such limit.
    pub(crate) most: u64,
}

/// A prepared transaction of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PreparedTransaction {
    pub(crate) xid: Xid,
    /// The branch number, if the name contains it.
    pub(crate) branch: Option<u32>,
    /// The name of the prepared transaction in the database.
    pub(crate) name: String,
    /// The prepared transaction's age: by the database's clock, or since the agent first saw it.
    pub(crate) age: Duration,
}

/// The identity of a database and of the cluster that owns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The database's id, generated when Accede's tables were created.
    pub(crate) database_id: Uuid,
    /// The cluster that owns the database, set when an agent first connects.
    pub(crate) cluster_id: Option<Uuid>,
}

/// The work that an order asks for on a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Job {
    /// Delete the undo record, commit the prepared transaction, or confirm the branch.
    Commit,
    /// Record that the commit is decided: 3PC only.
    PreCommit,
    /// Undo, cancel or compensate the branch, or roll back its prepared transaction.
    RollBack { was_done: bool, policy: UndoPolicy },
    /// Run a saga step.
    Run,
    /// Prepare a branch that is kept open: XA only.
    Prepare,
    /// Commit a branch that is kept open in one phase: XA only.
    CommitOnePhase,
}

/// The result of a phase-two order that did not fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The branch is finished.
    Finished,
    /// The branch has recorded that the commit is decided.
    PreCommitted,
    /// The saga step has run and returned this output.
    Ran(Bytes),
    /// The saga step was refused and had no effect, or the branch that was kept open is rolled
    /// back.
    Refused(String),
    /// The branch that was kept open is prepared.
    Prepared,
}

/// A database on which this agent runs phase two.
pub(crate) trait PhaseTwo: OwnTables {
    /// Durably undoes one branch. `was_done` means that the branch reported its local commit, so
    /// its undo record must exist. A repeated call finds the branch undone and does nothing.
    fn roll_back(
        pool: &AtPool<Self>,
        branch: BranchKey,
        was_done: bool,
        policy: UndoPolicy,
    ) -> BoxFuture<'_, Result<(), PhaseTwoError>>;

    /// Durably undoes, in one local transaction, those branches that need neither a lock wait nor
    /// an error report. Returns the branches that were undone.
    fn roll_back_batch<'a>(
        pool: &'a AtPool<Self>,
        branches: &'a [BranchKey],
    ) -> BoxFuture<'a, Result<Vec<BranchKey>, PhaseTwoError>>;

    /// Returns the XA implementation of phase two, if the database supports XA.
    fn prepares(_: &AtPool<Self>) -> Option<&dyn XaPhaseTwo> {
        None
    }
}

/// Phase two for XA branches that are prepared or kept open.
pub(crate) trait XaPhaseTwo: Send + Sync {
    /// Sets how many branches may be kept open. The limit is lowered if the pool would have too few
    /// connections left for other work.
    fn keep_open(&self, most: usize);

    /// Stops keeping branches open, and prepares those that are open.
    fn end_open(&self) -> BoxFuture<'_, ()>;

    /// Called when the database was replaced or has moved to another cluster, which changes the
    /// names of prepared transactions.
    fn reset_identity(&self);

    /// Durably commits a branch, which was registered with this payload.
    fn commit_prepared<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;

    /// Durably rolls a prepared branch back. A branch that is not prepared yet is blocked from ever
    /// being prepared.
    fn roll_back_prepared<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
        policy: UndoPolicy,
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;

    /// Prepares a branch that was kept open. If its session is gone, a fence row blocks the branch
    /// permanently instead. Both results are durable.
    fn prepare_open<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// Commits a branch that was kept open in one phase. If its session is gone, a fence row blocks
    /// the branch permanently instead. Both results are durable.
    fn commit_open<'a>(
        &'a self,
        branch: BranchKey,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// Counts the prepared transactions, and lists at most `limit` of this cluster's that are older
    /// than `older_than`.
    fn prepared(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'_, Result<PreparedTransactions, PhaseTwoError>>;
}
