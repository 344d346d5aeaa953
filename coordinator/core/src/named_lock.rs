//! Named locks.
//!
//! A lock is a transaction that holds its own name as a row of the resource [`LOCKS`]. Committing
//! releases the lock, and rolling back loses it. Transactions begun under a lock commit only while
//! it is held, and the next holder acquires it only after all of them have ended.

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

/// Begins a transaction that commits only while a lock is held. If the lock is not held now, the
/// transaction rolls back immediately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginUnderLock {
    /// The transaction to begin. It may later acquire a nested named lock.
    pub begin: Begin,
    /// The XID of the named lock under which the transaction runs.
    pub lock: Xid,
}

/// Acquires the named lock that has the name of a newly begun transaction, which then represents
/// the lock. Idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TakeLock {
    /// The transaction.
    pub xid: Xid,
    /// Which other holders are allowed.
    pub sharing: Sharing,
    /// How long to wait for the lock, in milliseconds.
    pub wait_ms: u32,
    /// How long the lock lasts without renewal, in milliseconds. With 0, it lasts as long as its
    /// worker's lease.
    pub term_ms: u32,
}

/// Renews a named lock, so that it lasts for another `term_ms` from now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenewLock {
    /// The XID of the named lock to renew.
    pub xid: Xid,
}

/// Determines which other transactions may hold a named lock concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// The lock allows no other holder.
    Exclusive,
    /// The lock allows other holders that also requested it as shared.
    Shared,
    /// The lock is a semaphore with up to this many holders in total. If holders specify different
    /// numbers, the lowest applies.
    Permits(u32),
}

/// The additional state of a transaction that is a named lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedLock {
    pub(crate) sharing: Sharing,
    pub(crate) term_ms: u32,
    /// The fencing token, or `None` until the lock is granted.
    pub(crate) token: Option<u64>,
}

impl TakeLock {
    /// The fixed request id of a named lock's only row lock request.
    pub const REQUEST: RequestId = RequestId {
        process: ProcessId(0),
        sequence: 0,
    };

    /// Converts this command into the equivalent row lock request.
    #[must_use]
    pub fn as_branch(&self, name: &str) -> RegisterBranch {
        let mode = match self.sharing {
            Sharing::Exclusive => LockMode::Exclusive,
            Sharing::Shared => LockMode::Shared,
            // Model permits as an escrow column at 0. Each holder's rollback would lower it by one,
            // so the lower bound limits the number of holders.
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
    /// Returns a granted lock's fencing token, which is greater than that of every lock granted
    /// earlier.
    #[must_use]
    pub fn token(&self) -> Option<u64> {
        self.lock.as_ref()?.token
    }

    /// Returns the lock that this transaction runs under, until the transaction ends.
    #[must_use]
    pub fn under_lock(&self) -> Option<Xid> {
        self.under
    }

    pub(crate) fn holds_lock(&self) -> bool {
        self.status == Status::Active && !self.lease_ended && self.token().is_some()
    }
}

impl State {
    /// Returns this lock and the locks that it was taken under, innermost first.
    pub(crate) fn locks_from(&self, lock: Option<Xid>) -> impl Iterator<Item = &Transaction> {
        let find = |xid: Option<Xid>| self.transactions.get(xid?);
        core::iter::successors(find(lock), move |lock| find(lock.under)).take(MAX_LOCK_DEPTH + 1)
    }

    /// Returns whether a named lock that the transaction runs under, directly or through nesting,
    /// was released or lost.
    pub(crate) fn has_lost_a_lock(&self, xid: Xid) -> bool {
        !self.under_locks.is_empty() && {
            let under = self.transactions.get(xid).and_then(|known| known.under);
            self.locks_from(under).any(|lock| !lock.holds_lock())
        }
    }

    /// Returns the open transactions under a lock.
    pub fn work_under(&self, lock: Xid) -> impl Iterator<Item = Xid> {
        self.under_locks.get(&lock).into_iter().flatten().copied()
    }
}
