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
    /// Refuses the requests that hold local locks while they wait for the blocked transaction. The
    /// reply is always `Ok`: a report about a transaction that is decided, forgotten or not yet
    /// begun is ignored.
    pub(crate) fn blocked(&mut self, command: Blocked) -> Reply {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::BlockedIgnored) {
            return Reply::Ok;
        }
        // This loop terminates, because each pass refuses at least its first request.
        loop {
            let blocking = self.state.requests_blocked_by(command.xid);
            if blocking.is_empty() {
                return Reply::Ok;
            }
            for (ticket, holder) in blocking {
                // Check again that the request still waits for `holder`, because refusing an
                // earlier request may have unblocked it. If it waits for another blocked
                // transaction, the next pass finds it.
                if self.state.locks.waits_for(ticket, holder) {
                    self.refuse_ticket(ticket, Rejection::HolderBlocked { holder });
                }
            }
        }
    }
}
