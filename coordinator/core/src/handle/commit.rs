//! Handles commit requests.

use crate::{
    command::Commit,
    deadline::Timer,
    handle::Context,
    id::BranchId,
    id::Xid,
    limits::DONE_WAIT_MS,
    reply::{Reply, RollBackReason, Waiter},
    transaction::Transaction,
};
#[cfg(feature = "planted-bugs")]
use crate::{
    effect::Effect,
    planted::{self, Bug},
    reply::Decision,
    status::Status,
};

impl Context<'_> {
    pub(crate) fn commit(&mut self, command: &Commit) -> Reply {
        let xid = command.xid;
        let transaction = match self.known(xid) {
            Ok(transaction) => transaction,
            Err(rejection) => return Reply::Refused(rejection),
        };
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::DecidedTwice)
            && transaction.reason == Some(RollBackReason::TimedOut)
            && transaction.status == Status::RollingBack
        {
            return self.decide_again(xid);
        }
        if let Some(decision) = transaction.decision() {
            return Reply::Decided(decision, transaction.reason.clone());
        }
        if transaction.commit_asked() {
            return Reply::Waiting(Waiter::Commit(xid));
        }
        if self.is_complete(xid) {
            return self.decide_commit(xid);
        }
        if let Some(branch) = self.one_phase_candidate(xid) {
            return self.delegate(xid, branch);
        }
        let now = self.now();
        let transaction = self.transaction_mut(xid);
        let until = if transaction.plan_is_done() && !transaction.awaits_vote() {
            // A branch's `BranchDone` report travels on a different stream than the commit request
            // and may still be in flight, so wait briefly for it.
            now.plus(DONE_WAIT_MS)
        } else {
            transaction.deadline
        };
        transaction.commit_until = Some(until);
        self.state.deadlines.arm(until, Timer::CommitWait(xid));
        self.prepare_held(xid);
        Reply::Waiting(Waiter::Commit(xid))
    }

    #[cfg(feature = "planted-bugs")]
    fn decide_again(&mut self, xid: Xid) -> Reply {
        let decision = Decision::Commit;
        let before = core::mem::replace(&mut self.transaction_mut(xid).status, Status::Committing);
        self.state
            .transactions
            .status_changed(xid, before, Status::Committing);
        self.effects.push(Effect::Decided { xid, decision });
        Reply::Decided(decision, None)
    }

    /// Returns whether the transaction can commit: every branch has finished phase one or was
    /// withdrawn, no lock request is waiting, and no saga step is left.
    pub(super) fn is_complete(&self, xid: Xid) -> bool {
        let transaction = self.state.transactions.get(xid);
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::CommitWithoutDone) {
            return true;
        }
        transaction.is_some_and(|t| t.unfinished_branch().is_none() && t.plan_is_done())
            && self.state.locks.tickets_of(xid).next().is_none()
    }

    /// Decides or delegates a pending commit if it has nothing left to wait for, or has its held
    /// branches prepared.
    pub(super) fn commit_if_complete(&mut self, xid: Xid) {
        let transaction = self.state.transactions.get(xid);
        let wanted = |t: &Transaction| t.commit_asked() || t.commits_by_itself();
        let asked = transaction.is_some_and(|t| t.decision().is_none() && wanted(t));
        if asked && self.is_complete(xid) {
            self.decide_commit(xid);
        } else if asked && let Some(branch) = self.one_phase_candidate(xid) {
            self.delegate(xid, branch);
        } else if asked {
            self.prepare_held(xid);
        }
    }

    /// Rolls back a transaction whose commit request timed out. The timer is already disarmed.
    pub(super) fn on_commit_timeout(&mut self, xid: Xid) {
        let unfinished = self.transaction_mut(xid).unfinished_branch();
        // If no branch is unfinished, a queued lock request delayed the commit. Blame the branch
        // number that this request would have received.
        let next = BranchId(self.transaction_mut(xid).branches.len() as u32 + 1);
        let reason = RollBackReason::BranchUnfinished(unfinished.unwrap_or(next));
        self.rearm_commit_wait(xid);
        self.decide_roll_back(xid, reason);
    }
}
