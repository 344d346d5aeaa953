//! Row lock requests, including those that are waiting.

use alloc::{boxed::Box, sync::Arc};

use crate::{
    command::{CheckLocks, Command, RegisterBranch, RegisterOwned},
    id::{LockKey, RequestId, Resource, Timestamp, Xid},
    lock_mode::LockMode,
    mode::ResourceKind,
};

/// Identifies a waiting request. Later requests have larger numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TicketId(pub(crate) u64);

/// A request that involves row locks: a branch registration or a lock check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LockRequest {
    /// Acquires the locks for a new branch. The second field is the application that owns it, if
    /// any.
    Register(RegisterBranch, Option<Arc<str>>),
    /// Waits until the rows are free, without locking them.
    Check(CheckLocks),
}

impl From<LockRequest> for Command {
    fn from(lock_request: LockRequest) -> Self {
        match lock_request {
            LockRequest::Register(register, None) => Self::RegisterBranch(register),
            LockRequest::Register(register, Some(application)) => {
                Self::RegisterOwned(Box::new(RegisterOwned {
                    register,
                    application,
                }))
            }
            LockRequest::Check(check) => Self::CheckLocks(check),
        }
    }
}

impl LockRequest {
    pub(crate) fn xid(&self) -> Xid {
        match self {
            Self::Register(r, _) => r.xid,
            Self::Check(c) => c.xid,
        }
    }
    pub(crate) fn request(&self) -> RequestId {
        match self {
            Self::Register(r, _) => r.request,
            Self::Check(c) => c.request,
        }
    }
    pub(crate) fn resource(&self) -> &Resource {
        match self {
            Self::Register(r, _) => &r.resource,
            Self::Check(c) => &c.resource,
        }
    }
    pub(crate) fn row_locks(&self) -> usize {
        match self {
            Self::Register(r, _) => r.locks.len(),
            Self::Check(c) => c.locks.len(),
        }
    }
    /// Returns the requested rows, each with its lock mode.
    pub(crate) fn locks(&self) -> impl Iterator<Item = (&LockKey, &LockMode)> {
        let (registered, checked) = match self {
            Self::Register(r, _) => (r.locks.as_slice(), &[][..]),
            Self::Check(c) => (&[][..], c.locks.as_slice()),
        };
        let mode = match self {
            Self::Check(c) if c.shared => &LockMode::Shared,
            Self::Check(_) | Self::Register(..) => &LockMode::Exclusive,
        };
        let registered = registered.iter().map(|lock| (&lock.key, &lock.mode));
        registered.chain(checked.iter().map(move |key| (key, mode)))
    }
    /// Returns the lock mode requested for one row.
    pub(crate) fn mode_of(&self, key: &LockKey) -> &LockMode {
        let mode = self.locks().find(|(lock_request, _)| *lock_request == key);
        mode.map_or(&LockMode::Exclusive, |(_, mode)| mode)
    }
    pub(crate) fn holds_local_locks(&self) -> bool {
        match self {
            Self::Register(r, _) => r.holds_local_locks,
            Self::Check(c) => c.holds_local_locks,
        }
    }
    /// Returns the size of the branch's payload, in bytes.
    pub(crate) fn payload_bytes(&self) -> u64 {
        match self {
            Self::Register(r, _) => r.payload.len() as u64,
            Self::Check(_) => 0,
        }
    }
    /// Returns the kind of resource that the request must refer to.
    pub(crate) fn resource_kind(&self) -> ResourceKind {
        match self {
            Self::Register(r, _) => r.mode.resource_kind(),
            Self::Check(_) => ResourceKind::Database,
        }
    }
    pub(crate) fn wait_limit_ms(&self) -> u32 {
        match self {
            Self::Register(r, _) => r.wait_limit_ms,
            Self::Check(c) => c.wait_limit_ms,
        }
    }
}

/// A queued lock request, with the start and the deadline of its wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(crate) lock_request: LockRequest,
    pub(crate) since: Timestamp,
    pub(crate) until: Timestamp,
}
