//! Implements the one-phase commit optimization for XA.
//!
//! A transaction's first XA branch may be kept open in its agent after its last statement. If
//! another branch joins, the first is ordered to prepare, and only the commit waits for its vote.
//! Otherwise the commit is delegated: the branch commits in one phase, and its response is the
//! decision. A held branch that commits last gets the delegation once all other branches have
//! finished phase one.
//!
//! The delegation is logged before the order is sent. From then on, only the branch can decide the
//! transaction; deadlines, leases, rollback requests and operators cannot. The agent that receives
//! the order looks up the outcome in the database, and ends the local transaction if it is still
//! open.

use alloc::{boxed::Box, vec::Vec};

use super::{finish_branch::truncate_problem, size};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    command::{FinishBranch, Outcome, Problem},
    deadline::Timer,
    effect::{Action, Effect},
    handle::Context,
    id::{BranchId, Xid},
    mode::Mode,
    reply::{Rejection, Reply, RollBackReason, Waiter},
    status::{BranchEvent, BranchStatus, Event, Status},
    transaction::Branch,
};

impl Context<'_> {
    /// Marks a newly registered branch as kept open: its local transaction is not prepared yet.
    pub(super) fn keep_open(&mut self, xid: Xid, id: BranchId) {
        if let Some(branch) = self.transaction_mut(xid).branch_mut(id) {
            branch.transition(BranchEvent::KeepOpen);
        }
    }

    /// Orders the kept-open branch to prepare, because another branch has joined and a one-phase
    /// commit is no longer possible.
    pub(super) fn prepare_kept_open(&mut self, xid: Xid) {
        // Held branches stay open. Any other is kept open only if all earlier ones have ended, so
        // check only the first unfinished branch.
        let transaction = self.transaction_mut(xid);
        transaction.skip_finished();
        let first = transaction.unfinished().next();
        let open = first.filter(|b| b.is_kept_open() && !transaction.is_held(b.id));
        if let Some(id) = open.map(|b| b.id) {
            self.order_as(xid, id, Action::Prepare);
            #[cfg(feature = "planted-bugs")]
            if planted::is(Bug::VoteNotAwaited) {
                self.branch_is_prepared(xid, id);
            }
        }
    }

    /// Returns the branch that can commit in one phase, if the transaction has nothing else to wait
    /// for.
    pub(super) fn one_phase_candidate(&self, xid: Xid) -> Option<BranchId> {
        let transaction = self.state.transactions.get(xid)?;
        let waits = self.state.locks.tickets_of(xid).next().is_some();
        if waits || transaction.status != Status::Active || !transaction.plan_is_done() {
            return None;
        }
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::LastCommitsFirst)
            && transaction
                .unfinished()
                .all(|b| b.status != BranchStatus::Registered)
            && let Some((last, _)) = transaction.unfinished_held().find(|(h, _)| h.commits_last)
        {
            return Some(last.branch);
        }
        transaction
            .only_kept_open()
            .or_else(|| transaction.ready_to_commit_last())
    }

    /// Delegates the decision to this branch by ordering it to commit in one phase.
    pub(super) fn delegate(&mut self, xid: Xid, id: BranchId) -> Reply {
        if let Some(rolled_back) = self.roll_back_without_lock(xid) {
            return rolled_back;
        }
        #[cfg(feature = "planted-bugs")]
        let deadline = self.transaction_mut(xid).deadline;
        self.leave_active(xid);
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::DelegatedTimesOut) {
            self.state.deadlines.arm(deadline, Timer::Deadline(xid));
        }
        self.transition(xid, Event::Delegate);
        self.order_as(xid, id, Action::CommitOnePhase);
        Reply::Waiting(Waiter::Commit(xid))
    }

    /// Handles the outcome of an order that told a kept-open XA branch to prepare or to commit in
    /// one phase. Returns `None` if the outcome belongs to another kind of order.
    pub(super) fn handle_kept_open_outcome(
        &mut self,
        command: &FinishBranch,
    ) -> Option<Result<(), Rejection>> {
        let (xid, id) = (command.xid, command.branch);
        let epoch = self.state.epoch;
        let transaction = self.transaction_mut(xid);
        let (status, is_held) = (transaction.status, transaction.is_held(id));
        let branch = transaction.branch_mut(id)?;
        let delegated = status == Status::Delegated && branch.action == Action::CommitOnePhase;
        let kept_open = branch.status == BranchStatus::KeptOpen;
        if !kept_open && !delegated {
            return late_vote(branch, &command.outcome);
        }
        if kept_open && !branch.is_preparing() {
            return Some(Err(Rejection::BranchState("it was not ordered to prepare")));
        }
        let current =
            branch.is_ordered() && branch.attempt == command.attempt && epoch == command.epoch;
        match &command.outcome {
            Outcome::Prepared if kept_open => self.branch_is_prepared(xid, id),
            Outcome::Finished if delegated => self.delegate_committed(xid, id),
            Outcome::Finished if is_held => self.held_only_read(xid, id),
            // A refusal means that the branch has rolled back irrevocably, so accept it from any
            // attempt, even an old one.
            Outcome::Refused(problem) if kept_open => self.prepare_refused(xid, id, problem),
            Outcome::Refused(problem) => self.delegate_refused(xid, id, &problem.reason),
            Outcome::Finished | Outcome::PreCommitted | Outcome::Ran(_) => {
                return Some(Err(Rejection::BranchState(
                    "it was only ordered to prepare or to commit in one phase",
                )));
            }
            // The agent prepared the delegated branch without an order. Nothing changes: the
            // one-phase commit order also commits a prepared branch.
            Outcome::Prepared => {}
            _ if !current => {}
            // The branch can never be prepared, so roll back the transaction. The branch becomes
            // stuck if its rollback fails too.
            Outcome::Stuck(problem) if kept_open => {
                let reason = RollBackReason::BranchFailed(id, size::text(&problem.reason));
                self.decide_roll_back(xid, reason);
            }
            // Retry the prepare or the one-phase commit forever. The branch never becomes stuck,
            // because an operator cannot decide the transaction.
            Outcome::Stuck(problem) | Outcome::Failed(problem) => {
                self.retry_kept_open(xid, id, problem, 0);
            }
            Outcome::Later(problem, ms) => self.retry_kept_open(xid, id, problem, *ms),
            Outcome::Unavailable(problem) => self.outage(xid, id, problem, 0),
        }
        Some(Ok(()))
    }

    fn retry_kept_open(&mut self, xid: Xid, id: BranchId, problem: &Problem, after_ms: u32) {
        let Some(branch) = self.transaction_mut(xid).branch_mut(id) else {
            return;
        };
        let failures = branch.count_failure();
        self.try_again(xid, id, failures, problem, after_ms);
    }

    /// Records that a kept-open branch is prepared, either on an order or because its agent could
    /// not wait any longer.
    pub(super) fn branch_is_prepared(&mut self, xid: Xid, id: BranchId) {
        self.note_done(xid, id);
        self.cancel_prepare(xid, id);
        if let Some(branch) = self.transaction_mut(xid).branch_mut(id) {
            branch.was_done = true;
            branch.problem = None;
            branch.action = Action::Commit;
            branch.transition(BranchEvent::Done);
        }
        self.commit_if_complete(xid);
    }

    /// Handles a kept-open branch that rolled back instead of preparing. The whole transaction must
    /// roll back, because the application believes that the branch is done.
    fn prepare_refused(&mut self, xid: Xid, id: BranchId, problem: &Problem) {
        self.note_failed(xid, id, problem);
        self.note_over(xid, id);
        self.cancel_prepare(xid, id);
        if let Some(branch) = self.transaction_mut(xid).branch_mut(id) {
            branch.problem = Some(Box::new(truncate_problem(problem)));
            branch.action = Action::RollBack;
            branch.transition(BranchEvent::Withdraw);
        }
        self.drop_payload(xid, id);
        self.release_branch(xid, id);
        let reason = RollBackReason::BranchFailed(id, size::text(&problem.reason));
        self.decide_roll_back(xid, reason);
    }

    /// Commits the transaction after its delegated branch has committed in one phase.
    fn delegate_committed(&mut self, xid: Xid, id: BranchId) {
        if let Some(branch) = self.transaction_mut(xid).branch_mut(id) {
            branch.was_done = true;
        }
        self.effects.push(Effect::DropOrder { xid, branch: id });
        self.commit_done_branches(xid);
        self.branch_is_finished(xid, id);
    }

    /// Rolls back the transaction after its delegated branch has rolled back and can never commit.
    pub(super) fn delegate_refused(&mut self, xid: Xid, id: BranchId, why: &str) {
        self.effects.push(Effect::DropOrder { xid, branch: id });
        self.release_branch(xid, id);
        self.decide_roll_back(xid, RollBackReason::BranchFailed(id, size::text(why)));
        self.branch_is_finished(xid, id);
    }

    /// After a rollback decision, switches any branch that is preparing to rolling back.
    pub(super) fn stop_preparing(&mut self, xid: Xid) {
        let preparing = self.transaction_mut(xid).branches.iter();
        let preparing: Vec<BranchId> = preparing
            .filter(|b| b.is_preparing())
            .map(|b| b.id)
            .collect();
        for id in preparing {
            self.cancel_prepare(xid, id);
            if let Some(branch) = self.transaction_mut(xid).branch_mut(id) {
                branch.action = Action::RollBack;
            }
        }
    }

    /// Stops waiting for a kept-open XA branch to prepare, and cancels its prepare order and any
    /// scheduled retry.
    pub(super) fn cancel_prepare(&mut self, xid: Xid, id: BranchId) {
        let Some(branch) = self.transaction_mut(xid).branch_mut(id) else {
            return;
        };
        branch.failures = 0;
        branch.outages = 0;
        let (preparing, next) = (branch.is_preparing(), branch.next_attempt_at.take());
        if let Some(at) = next {
            self.state.deadlines.disarm(at, Timer::Attempt(xid, id));
        }
        if preparing {
            self.effects.push(Effect::DropOrder { xid, branch: id });
        }
    }
}

/// Handles a response to an XA prepare order that is a duplicate, or that arrives after the
/// rollback decision.
fn late_vote(branch: &mut Branch, outcome: &Outcome) -> Option<Result<(), Rejection>> {
    let voted = branch.mode == Mode::Xa && branch.status != BranchStatus::Registered;
    match outcome {
        Outcome::Prepared if !voted => {
            let why = "it was not ordered to prepare";
            return Some(Err(Rejection::BranchState(why)));
        }
        // Record that the branch is prepared, so that the next rollback order tells the agent so.
        Outcome::Prepared => branch.was_done = true,
        Outcome::Refused(_) if voted => {}
        _ => return None,
    }
    Some(Ok(()))
}
