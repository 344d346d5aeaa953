//! Handles rollback requests.

use super::size;
use crate::{
    command::RollBack,
    handle::Context,
    reply::{Reply, RollBackReason, Waiter},
    status::Status,
};

impl Context<'_> {
    pub(crate) fn roll_back(&mut self, command: &RollBack) -> Reply {
        let transaction = match self.known(command.xid) {
            Ok(transaction) => transaction,
            Err(rejection) => return Reply::Refused(rejection),
        };
        if let Some(decision) = transaction.decision() {
            return Reply::Decided(decision, transaction.reason.clone());
        }
        if transaction.status == Status::Delegated {
            // Only the delegated branch can decide now, so wait for its outcome as a commit request
            // would.
            return Reply::Waiting(Waiter::Commit(command.xid));
        }
        let reason = RollBackReason::Requested(size::text(&command.detail));
        self.decide_roll_back(command.xid, reason)
    }
}
