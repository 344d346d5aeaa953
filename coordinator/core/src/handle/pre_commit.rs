//! Notifies 3PC branches of the commit decision before they are ordered to commit.
//!
//! Correctness does not depend on this step, because the decision is already logged and
//! irrevocable. It lets a notified branch commit on its own. An unreachable branch therefore delays
//! the others only briefly, and a branch that cannot pre-commit is simply ordered to commit.

use alloc::{boxed::Box, vec::Vec};

use super::finish_branch::truncate_problem;
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    command::Problem,
    deadline::Timer,
    effect::{Action, Effect},
    handle::Context,
    id::{BranchId, Xid},
    limits::PRE_COMMIT_WAIT_MS,
    status::{BranchEvent, BranchStatus, Event, Status},
    transaction::Branch,
};

impl Context<'_> {
    /// Starts the pre-commit timeout of a transaction that has just become pre-committed.
    pub(super) fn begin_pre_commit(&mut self, xid: Xid) {
        let until = self.now().plus(PRE_COMMIT_WAIT_MS);
        self.transaction_mut(xid).pre_commit_until = Some(until);
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::PreCommitWaitsForEver) {
            return;
        }
        self.state.deadlines.arm(until, Timer::PreCommit(xid));
    }

    /// Tells one branch that the commit is decided.
    pub(super) fn order_pre_commit(&mut self, xid: Xid, id: BranchId) {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::PreCommitSkipped) {
            return self.order_as(xid, id, Action::Commit);
        }
        self.order_as(xid, id, Action::PreCommit);
    }

    /// Records that a branch acknowledged the pre-commit. Any attempt from any leader counts.
    pub(super) fn branch_is_pre_committed(&mut self, xid: Xid, id: BranchId) {
        let Some(branch) = self.transaction_mut(xid).branch_mut(id) else {
            return;
        };
        // Ignore a late acknowledgment: the branch has since been ordered to commit.
        if !awaits_pre_commit(branch) {
            return;
        }
        branch.transition(BranchEvent::PreCommit);
        branch.problem = None;
        branch.failures = 0;
        branch.outages = 0;
        if let Some(at) = branch.next_attempt_at.take() {
            self.state.deadlines.disarm(at, Timer::Attempt(xid, id));
        }
        self.note_answered(xid, id);
        self.effects.push(Effect::DropOrder { xid, branch: id });
        self.commit_if_pre_committed(xid);
    }

    /// Handles a permanent pre-commit failure by sending the commit orders, which may still
    /// succeed. Returns false if the failed attempt was not a pre-commit.
    pub(super) fn pre_commit_failed_permanently(
        &mut self,
        xid: Xid,
        id: BranchId,
        problem: &Problem,
    ) -> bool {
        match self.transaction_mut(xid).branch_mut(id) {
            Some(branch) if awaits_pre_commit(branch) => {
                branch.problem = Some(Box::new(truncate_problem(problem)))
            }
            _ => return false,
        }
        self.note_failed(xid, id, problem);
        self.end_pre_commit(xid);
        true
    }

    /// Sends the commit orders once no pre-commit acknowledgment is outstanding.
    pub(super) fn commit_if_pre_committed(&mut self, xid: Xid) {
        let transaction = self.transaction_mut(xid);
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::PreCommitNotAwaited) {
            return self.end_pre_commit(xid);
        }
        if transaction.status == Status::PreCommitted
            && !transaction.unfinished().any(awaits_pre_commit)
        {
            self.end_pre_commit(xid);
        }
    }

    /// Stops waiting for the branches that have not acknowledged the pre-commit. The timer is
    /// already disarmed.
    pub(super) fn on_pre_commit_timeout(&mut self, xid: Xid) {
        if let Some(until) = self.transaction_mut(xid).pre_commit_until {
            self.state.deadlines.arm(until, Timer::PreCommit(xid));
        }
        self.end_pre_commit(xid);
    }

    /// Ends the pre-commit phase when a branch's retry timer fires after the phase's timeout. The
    /// retry timer is already disarmed. A pre-commit retry is replaced by the commit order, and any
    /// other retry is sent as usual.
    pub(super) fn end_pre_commit_by(&mut self, xid: Xid, id: BranchId) {
        let action = self.transaction_mut(xid).branch_mut(id).map(|branch| {
            branch.next_attempt_at = None;
            branch.action
        });
        self.end_pre_commit(xid);
        match action {
            Some(Action::PreCommit) | None => {}
            Some(other) => self.order_as(xid, id, other),
        }
    }

    /// Orders every 3PC branch to commit, if the transaction is pre-committed.
    pub(super) fn end_pre_commit(&mut self, xid: Xid) {
        let transaction = self.transaction_mut(xid);
        if transaction.status != Status::PreCommitted {
            return;
        }
        let until = transaction.pre_commit_until.take();
        let owed = |branch: &&Branch| {
            branch.mode.is_pre_committed() && !branch.status.is_over() && branch.was_done
        };
        let owed: Vec<BranchId> = transaction
            .branches
            .iter()
            .filter(owed)
            .map(|b| b.id)
            .collect();
        self.transition(xid, Event::PreCommitIsOver);
        if let Some(until) = until {
            #[cfg(feature = "planted-bugs")]
            if planted::is(Bug::PreCommitWaitsForEver) {
                self.state.deadlines.arm(until, Timer::PreCommit(xid));
            }
            self.state.deadlines.disarm(until, Timer::PreCommit(xid));
        }
        for id in owed {
            let Some(branch) = self.transaction_mut(xid).branch_mut(id) else {
                continue;
            };
            branch.failures = 0;
            branch.outages = 0;
            if let Some(at) = branch.next_attempt_at.take() {
                self.state.deadlines.disarm(at, Timer::Attempt(xid, id));
            }
            self.order_as(xid, id, Action::Commit);
        }
    }
}

/// Returns whether the branch has a pre-commit order in flight or scheduled for a retry.
fn awaits_pre_commit(branch: &Branch) -> bool {
    branch.status == BranchStatus::Finishing && branch.action == Action::PreCommit
}
