//! Handles the outcome of a phase-two order.

use alloc::boxed::Box;

use super::size;
use crate::{
    backoff,
    command::{FinishBranch, Outcome, Problem},
    deadline::Timer,
    effect::Effect,
    handle::Context,
    id::{BranchId, Xid},
    limits::{MAX_PROBLEM_BYTES, MAX_RETRY_AFTER_MS},
    reply::{Rejection, Reply},
    status::{BranchEvent, BranchStatus, Event},
};
#[cfg(feature = "planted-bugs")]
use crate::{
    mode::Mode,
    planted::{self, Bug},
};

impl Context<'_> {
    pub(crate) fn finish_branch(&mut self, command: &FinishBranch) -> Reply {
        match self.try_finish(command) {
            // A late outcome is harmless if the transaction has ended and is no longer retained.
            Ok(()) | Err(Rejection::Forgotten) => Reply::Ok,
            Err(rejection) => Reply::Refused(rejection),
        }
    }

    fn try_finish(&mut self, command: &FinishBranch) -> Result<(), Rejection> {
        let (xid, id) = (command.xid, command.branch);
        let epoch = self.state.epoch;
        let transaction = self.known(xid)?;
        let branch = transaction.branch(id).ok_or(Rejection::BranchUnknown)?;
        if branch.status.is_over() {
            return Ok(());
        }
        if let Some(handled) = self.handle_kept_open_outcome(command) {
            return handled;
        }
        if let Some(handled) = self.handle_step_outcome(command) {
            return handled;
        }
        let transaction = self.transaction_mut(xid);
        let branch = transaction.branch(id).ok_or(Rejection::BranchUnknown)?;
        if matches!(branch.status, BranchStatus::Registered | BranchStatus::Done) {
            return Err(Rejection::BranchState("it was never ordered to finish"));
        }
        // A failure of an older attempt, or of a former leader's order, says nothing about the
        // current attempt.
        let current =
            branch.is_ordered() && branch.attempt == command.attempt && epoch == command.epoch;
        #[cfg(feature = "planted-bugs")]
        let current = current || (branch.is_ordered() && planted::is(Bug::LateOutcomeCounts));
        match &command.outcome {
            Outcome::Finished => {
                self.effects.push(Effect::DropOrder { xid, branch: id });
                self.branch_is_finished(xid, id);
            }
            Outcome::PreCommitted => self.branch_is_pre_committed(xid, id),
            Outcome::Failed(problem) if current => self.attempt_failed(xid, id, problem, 0),
            Outcome::Later(problem, ms) if current => self.attempt_failed(xid, id, problem, *ms),
            Outcome::Unavailable(problem) if current => self.outage(xid, id, problem, 0),
            Outcome::Stuck(problem) | Outcome::Refused(problem) if current => {
                self.attempt_is_stuck(xid, id, problem);
            }
            Outcome::Failed(_)
            | Outcome::Later(..)
            | Outcome::Unavailable(_)
            | Outcome::Stuck(_)
            // A late result of a saga step that is no longer being run.
            | Outcome::Ran(_)
            // A late "prepared" response from an XA branch that has since been ordered to commit or
            // roll back.
            | Outcome::Prepared
            | Outcome::Refused(_) => {}
        }
        Ok(())
    }

    fn attempt_failed(&mut self, xid: Xid, id: BranchId, problem: &Problem, after_ms: u32) {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::FailedDeliveryCounts)
            && self.transaction_mut(xid).is_message()
            && self.transaction_mut(xid).message_key.is_none()
        {
            return self.branch_is_finished(xid, id);
        }
        let Some(budget) = self.retry_budget(xid, id) else {
            return self.outage(xid, id, problem, after_ms);
        };
        let Some(branch) = self.transaction_mut(xid).branch_mut(id) else {
            return;
        };
        let failures = branch.count_failure();
        if failures >= budget {
            self.branch_is_stuck(xid, id, problem);
        } else {
            self.try_again(xid, id, failures, problem, after_ms);
        }
    }

    /// Schedules a retry after the participant was unreachable. Such outages never make a branch
    /// stuck, because they are not the branch's fault and end on their own.
    pub(super) fn outage(&mut self, xid: Xid, id: BranchId, problem: &Problem, after_ms: u32) {
        let Some(branch) = self.transaction_mut(xid).branch_mut(id) else {
            return;
        };
        branch.outages = branch.outages.saturating_add(1);
        let outages = branch.outages;
        self.try_again(xid, id, outages, problem, after_ms);
    }

    /// Schedules the next attempt after the backoff delay or after `after_ms`, whichever is longer.
    pub(super) fn try_again(
        &mut self,
        xid: Xid,
        id: BranchId,
        failures: u32,
        problem: &Problem,
        after_ms: u32,
    ) {
        self.note_failed(xid, id, problem);
        let requested_delay = u64::from(after_ms.min(MAX_RETRY_AFTER_MS));
        let delay = backoff::delay_ms(xid, id, failures).max(requested_delay);
        let at = self.now().plus(delay);
        let Some(branch) = self.transaction_mut(xid).branch_mut(id) else {
            return;
        };
        branch.problem = Some(Box::new(truncate_problem(problem)));
        branch.next_attempt_at = Some(at);
        self.state.deadlines.arm(at, Timer::Attempt(xid, id));
    }

    fn attempt_is_stuck(&mut self, xid: Xid, id: BranchId, problem: &Problem) {
        if self.pre_commit_failed_permanently(xid, id, problem) {
            return;
        }
        self.branch_is_stuck(xid, id, problem);
    }

    fn branch_is_stuck(&mut self, xid: Xid, id: BranchId, problem: &Problem) {
        let Some(branch) = self.transaction_mut(xid).branch_mut(id) else {
            return;
        };
        #[cfg(feature = "planted-bugs")]
        if branch.mode == Mode::Message && planted::is(Bug::StuckMessageDropped) {
            return self.close_branch(xid, id, BranchEvent::Drop);
        }
        branch.problem = Some(Box::new(truncate_problem(problem)));
        branch.transition(BranchEvent::GetStuck);
        self.note_failed(xid, id, problem);
        // End any pre-commit phase. The remaining 3PC branches learn the decision from their commit
        // orders.
        self.end_pre_commit(xid);
        self.transition(xid, Event::GetStuck);
        self.effects.push(Effect::Stuck { xid, branch: id });
    }
}

pub(super) fn truncate_problem(problem: &Problem) -> Problem {
    Problem {
        reason: size::truncate(&problem.reason, MAX_PROBLEM_BYTES),
        difference: size::truncate(&problem.difference, MAX_PROBLEM_BYTES),
        repair_statement: size::truncate(&problem.repair_statement, MAX_PROBLEM_BYTES),
    }
}
