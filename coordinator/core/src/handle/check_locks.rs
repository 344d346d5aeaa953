//! Waits until no other transaction holds the given rows, without locking them.
//!
//! The caller's local locks keep the rows free afterward. The caller may also be a local
//! transaction outside any global one.

use super::size;
use crate::{
    command::CheckLocks, handle::Context, lock_mode::LockMode, reply::Reply, row_lock::LockRequest,
};

impl Context<'_> {
    pub(crate) fn check_locks(&mut self, command: CheckLocks) -> Reply {
        let locks = command.locks.iter();
        let locks = locks.map(|key| (key, &LockMode::Exclusive));
        // Check against the size limits for Seata clients, which are the higher ones. The server
        // has already checked requests from agents against the lower limits.
        let checked = size::name("a resource's name", &command.resource)
            .and_then(|()| size::locks(locks, size::SEATA_LOCK_LIMITS));
        if let Err(rejection) = checked {
            return Reply::Refused(rejection);
        }
        self.request_locks(LockRequest::Check(command))
    }
}
