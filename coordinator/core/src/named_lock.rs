//! Named locks. A lock is a transaction that holds its own name, as a row of the resource [`LOCKS`]. It is
//! released by its commit and lost by its rollback. Transactions that are begun under it commit only while
//! it is held, and the name passes on when all of them have ended.

use alloc::{sync::Arc, vec};

use crate::{
    command::{Begin, RegisterBranch},
    id::{LockKey, ProcessId, RequestId, Xid},
    limits::MAX_LOCK_DEPTH,
    lock_mode::{ColumnDelta, LockMode, RowLock},
    mode::Mode,
    payload::Payload,
    state::State,
    status::Status,
    transaction::Transaction,
};

/// The resource whose rows are the names of locks.
pub const LOCKS: &str = "accede.locks";

/// Opens a transaction that commits only while a lock is held. If it is not held now, the transaction
/// rolls back at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginUnderLock {
    /// The transaction, which may become a lock itself.
    pub begin: Begin,
    /// The lock.
    pub lock: Xid,
}

/// Makes a transaction that has only begun the lock of its name. A repeat gets the same answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeLock {
    /// The transaction.
    pub xid: Xid,
    /// Who else may hold the name meanwhile.
    pub sharing: Sharing,
    /// Milliseconds that it may wait for its turn.
    pub wait_ms: u32,
    /// Milliseconds that it lasts without a renewal. 0: as long as the lease of its worker.
    pub term_ms: u32,
}

/// Begins the term of a lock anew.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenewLock {
    /// The lock.
    pub xid: Xid,
}

/// Who else may hold the name of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// Nobody.
    Exclusive,
    /// Others that hold it shared.
    Shared,
    /// Others with permits, so many in all. Where holders disagree, the lowest number counts.
    Permits(u32),
}

/// What only a lock has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedLock {
    pub(crate) sharing: Sharing,
    pub(crate) term_ms: u32,
    /// `None` until it is granted.
    pub(crate) token: Option<u64>,
}

impl TakeLock {
    /// A lock makes only this one request.
    pub const REQUEST: RequestId = RequestId {
        process: ProcessId(0),
        sequence: 0,
    };

    /// What it asks of the queues of rows.
    #[must_use]
    pub fn as_branch(&self, name: &str) -> RegisterBranch {
        let mode = match self.sharing {
            Sharing::Exclusive => LockMode::Exclusive,
            Sharing::Shared => LockMode::Shared,
            // Each holder could take a number from 0 down by one, and the bound leaves room for so many.
            Sharing::Permits(permits) => LockMode::Escrow(Arc::new(vec![ColumnDelta {
                column: "permits".into(),
                delta: 1,
                value: 0,
                lower: -i64::from(permits),
                upper: 0,
            }])),
        };
        let key = LockKey::from(name.as_bytes());
        RegisterBranch {
            xid: self.xid,
            request: Self::REQUEST,
            agent: ProcessId(0),
            resource: LOCKS.into(),
            mode: Mode::Lock,
            locks: vec![RowLock { key, mode }],
            payload: Payload::default(),
            wait_limit_ms: self.wait_ms,
            holds_local_locks: false,
            can_keep_open: false,
        }
    }
}

impl Transaction {
    /// Of a lock that was granted: above the tokens of all locks that were granted before it.
    #[must_use]
    pub fn token(&self) -> Option<u64> {
        self.lock.as_ref()?.token
    }

    /// The lock that it was begun under, until it has ended.
    #[must_use]
    pub fn under_lock(&self) -> Option<Xid> {
        self.under
    }

    pub(crate) fn holds_lock(&self) -> bool {
        self.status == Status::Active && !self.lease_ended && self.token().is_some()
    }
}

impl State {
    /// This lock and those that it was taken under, from the inside out.
    pub(crate) fn locks_from(&self, lock: Option<Xid>) -> impl Iterator<Item = &Transaction> {
        let find = |xid: Option<Xid>| self.transactions.get(xid?);
        core::iter::successors(find(lock), move |lock| find(lock.under)).take(MAX_LOCK_DEPTH + 1)
    }

    /// Whether one of the locks around a transaction was released or lost.
    pub(crate) fn has_lost_a_lock(&self, xid: Xid) -> bool {
        !self.under_locks.is_empty() && {
            let under = self.transactions.get(xid).and_then(|known| known.under);
            self.locks_from(under).any(|lock| !lock.holds_lock())
        }
    }

    /// The transactions under a lock that have not ended.
    pub fn work_under(&self, lock: Xid) -> impl Iterator<Item = Xid> {
        self.under_locks.get(&lock).into_iter().flatten().copied()
    }
}
