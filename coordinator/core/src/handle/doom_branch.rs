//! Rolls back a transaction when an agent cannot tell whether its local commit succeeded.
//!
//! Only a rollback is safe: it undoes the commit if there was one, and blocks a late one.

use super::size;
use crate::{
    command::DoomBranch,
    handle::Context,
    reply::{Decision, Rejection, Reply, RollBackReason, Whereabouts},
    status::{BranchStatus, Status},
};

impl Context<'_> {
    pub(crate) fn doom_branch(&mut self, command: &DoomBranch) -> Reply {
        if self.state.whereabouts(command.xid) == Whereabouts::Forgotten {
            return Reply::Ok;
        }
        let transaction = match self.known(command.xid) {
            Ok(transaction) => transaction,
            Err(rejection) => return Reply::Refused(rejection),
        };
        let Some(branch) = transaction.branch(command.branch) else {
            return Reply::Refused(Rejection::BranchUnknown);
        };
        match transaction.decision() {
            // A commit is decided only after every branch that takes part has reported its local
            // commit. This branch has not, so refuse its report.
            Some(Decision::Commit) if !branch.was_done => {
                Reply::Refused(Rejection::AlreadyDecided(Decision::Commit))
            }
            Some(_) => Reply::Ok,
            // The response to the one-phase commit order will settle the outcome, whichever agent
            // receives that order.
            None if transaction.status == Status::Delegated => Reply::Ok,
            None => {
                let detail = size::text(&command.detail);
                let reason = match branch.status {
                    BranchStatus::KeptOpen => RollBackReason::BranchFailed(command.branch, detail),
                    _ => RollBackReason::LocalCommitUnknown(command.branch, detail),
                };
                self.decide_roll_back(command.xid, reason);
                Reply::Ok
            }
        }
    }
}
