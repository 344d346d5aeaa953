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
        // Use the higher limits for Seata clients. The listener has already applied the lower ones
        // to agents.
        let checked = size::name("a resource's name", &command.resource)
            .and_then(|()| size::locks(locks, size::SEATA_LOCK_LIMITS));
        if let Err(rejection) = checked {
            return Reply::Refused(rejection);
        }
        self.request_locks(LockRequest::Check(command))
    }
}
