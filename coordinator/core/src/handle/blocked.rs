//! Breaks possible deadlocks that span a database and the coordinator.
//!
//! If a transaction is blocked in a database by a request that is waiting for it at the
//! coordinator, neither side sees the whole cycle. Every waiter that could be the blocker is
//! therefore refused.

#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    command::Blocked,
    handle::Context,
    reply::{Rejection, Reply},
};

impl Context<'_> {
    /// Has nothing to refuse: news of a transaction that is decided, forgotten or not begun comes
    /// too late or too early to matter.
    pub(crate) fn blocked(&mut self, command: Blocked) -> Reply {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::BlockedIgnored) {
            return Reply::Ok;
        }
        // The first that is found is refused for sure, so this ends.
        loop {
            let blocking = self.state.requests_blocked_by(command.xid);
            if blocking.is_empty() {
                return Reply::Ok;
            }
            for (ticket, holder) in blocking {
                // One that left may have cleared the way for the next, which may still wait for
                // another of those who stand still.
                if self.state.locks.waits_for(ticket, holder) {
                    self.refuse_ticket(ticket, Rejection::HolderBlocked { holder });
                }
            }
        }
    }
}
