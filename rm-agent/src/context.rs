//! Determines which global transaction a call belongs to.

use std::time::Duration;

use accede_link::context::{self, TransactionContext, unmarked};

use crate::global_lock;

/// How a local transaction relates to global transactions, as determined when it begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// A transaction whose statements run unmodified, and wait for no global transaction.
    Plain,
    /// A read-only transaction: the task has no global transaction and no mark, so it may have lost
    /// one.
    ReadOnly,
    /// Work in `local`, in a request without an XID, or in a process that has never had one. It runs
    /// as with sqlx, but waits for the rows that a global transaction may still undo.
    Ordinary,
    /// A transaction in a `global_lock` scope. It has the limits of a branch, and always checks its
    /// row locks at the coordinator. Holds its lock timeout, or `None` for the pool's.
    Checked(Option<Duration>),
    /// A branch of a global transaction.
    Branch(TransactionContext),
}

impl Kind {
    /// Returns the kind of local transaction to begin in the current task, which depends on its
    /// global transaction, or its `global_lock` or `local` scope.
    pub(crate) fn of_task() -> Self {
        match (context::current(), global_lock::limit()) {
            (Some(context), _) => Self::Branch(context),
            (None, Some(limit)) => Self::Checked(limit),
            (None, None) if context::is_local() => Self::Ordinary,
            (None, None) => Self::Plain,
        }
    }

    /// Like `of_task`, for a pool that may have been told to require a global transaction for writes.
    pub(crate) fn of_task_in(requires_transaction: bool) -> Self {
        match Self::of_task() {
            Self::Plain if requires_transaction => Self::ReadOnly,
            Self::Plain if context::is_local_by_default() || unmarked::is_excused() => {
                Self::Ordinary
            }
            Self::Plain => Self::ReadOnly,
            other => other,
        }
    }

    /// Returns the kind for a transaction that must respect row locks: `Checked` outside a global
    /// transaction, and `Branch` inside one, so that it does not wait for its own locks.
    pub(crate) fn checked() -> Self {
        match Self::of_task() {
            Self::Plain if context::is_local_by_default() => Self::Ordinary,
            Self::Plain => Self::Checked(None),
            other => other,
        }
    }

    /// The kind of a local transaction that a proxy's client runs.
    pub(crate) fn of_client(xid: Option<accede_proto::Xid>) -> Self {
        xid.map_or(Self::Checked(None), |xid| {
            Self::Branch(TransactionContext::new(xid))
        })
    }

    /// The lock timeout for a transaction of this kind, which is at most the pool's.
    pub(crate) fn lock_wait_limit(self, of_pool: Duration) -> Duration {
        let limit = match self {
            Self::Plain | Self::ReadOnly | Self::Ordinary => None,
            Self::Checked(limit) => limit,
            Self::Branch(context) => context.remaining(),
        };
        limit.map_or(of_pool, |limit| limit.min(of_pool))
    }

    /// The XID of the global transaction, if this is a branch.
    pub(crate) fn xid(self) -> Option<accede_proto::Xid> {
        match self {
            Self::Plain | Self::ReadOnly | Self::Ordinary | Self::Checked(_) => None,
            Self::Branch(context) => Some(context.xid()),
        }
    }
}
