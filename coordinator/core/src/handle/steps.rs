//! Runs a saga's steps, sequentially or concurrently, until the transaction is decided.

use alloc::{boxed::Box, format, vec::Vec};

use super::{finish_branch::truncate_problem, size};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    command::{FinishBranch, Outcome, Problem},
    deadline::Timer,
    effect::{Action, Effect},
    handle::Context,
    id::{BranchId, Xid},
    limits::MAX_STEP_RESULT_BYTES,
    mode::Mode,
    payload::Payload,
    reply::{Decision, Rejection, Reply, RollBackReason, Waiter},
    saga::{OnTrouble, StepOver},
    status::{BranchEvent, BranchStatus},
    transaction::{Branch, reserve_one},
};

impl Context<'_> {
    /// Starts every step whose dependencies are done.
    pub(super) fn start_steps(&mut self, xid: Xid) {
        while let Some(at) = self.next_step(xid) {
            self.start_step(xid, at);
        }
    }

    fn next_step(&mut self, xid: Xid) -> Option<usize> {
        let saga = self.transaction_mut(xid).saga()?;
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::StepTooEarly) {
            let unstarted = saga.steps.iter().position(|step| step.branch.is_none());
            return unstarted.filter(|at| *at <= 1).or_else(|| saga.next());
        }
        saga.next()
    }

    fn start_step(&mut self, xid: Xid, at: usize) {
        let now = self.now();
        let transaction = self.transaction_mut(xid);
        let id = BranchId(transaction.branches.len() as u32 + 1);
        let Some(step) = transaction.saga.as_mut().and_then(|s| s.steps.get_mut(at)) else {
            return;
        };
        step.branch = Some(id);
        let resource = step.plan.resource.clone();
        let payload = core::mem::take(&mut step.plan.input);
        let now = transaction.after(now);
        reserve_one(&mut transaction.branches);
        transaction.branches.push(Branch {
            action: Action::Run,
            ..Branch::new(id, resource, Mode::Saga, payload, now)
        });
        self.order_as(xid, id, Action::Run);
        self.prepare_kept_open(xid);
    }

    /// Starts the timeout of a step's attempt, when its order is sent.
    pub(super) fn arm_step_timeout(&mut self, xid: Xid, id: BranchId) {
        let now = self.now();
        let saga = self.transaction_mut(xid).saga.as_mut();
        if let Some(step) = saga.and_then(|saga| saga.step_mut(id)) {
            let until = now.plus(step.plan.attempt_timeout_ms.into());
            step.answer_by = Some(until);
            self.state.deadlines.arm(until, Timer::StepAnswer(xid, id));
        }
    }

    /// Cancels the timeout of a step's attempt that has ended or no longer matters.
    fn disarm_step_timeout(&mut self, xid: Xid, id: BranchId) {
        let saga = self.transaction_mut(xid).saga.as_mut();
        let step = saga.and_then(|saga| saga.step_mut(id));
        if let Some(until) = step.and_then(|step| step.answer_by.take()) {
            self.state
                .deadlines
                .disarm(until, Timer::StepAnswer(xid, id));
        }
    }

    /// Handles the outcome of an order to run a saga step. Returns `None` if the outcome belongs to
    /// a compensation or to a branch that is not a step.
    pub(super) fn handle_step_outcome(
        &mut self,
        command: &FinishBranch,
    ) -> Option<Result<(), Rejection>> {
        let (xid, id) = (command.xid, command.branch);
        let epoch = self.state.epoch;
        let transaction = self.transaction_mut(xid);
        let is_step = transaction.is_step(id);
        let branch = transaction.branch_mut(id)?;
        if !is_step {
            let of_step = matches!(command.outcome, Outcome::Ran(_) | Outcome::Refused(_));
            return of_step.then_some(Err(Rejection::BranchState("it is not a saga step")));
        }
        if !branch.is_running() {
            return self.handle_late_step_outcome(command);
        }
        let current =
            branch.is_ordered() && branch.attempt == command.attempt && epoch == command.epoch;
        match &command.outcome {
            // Accept the step's success from any attempt, even one that timed out or was ordered by
            // a former leader.
            Outcome::Ran(result) => self.step_ran(xid, id, result),
            Outcome::Finished | Outcome::PreCommitted | Outcome::Prepared => {
                return Some(Err(Rejection::BranchState(
                    "it is a running saga step, which must finish with a result",
                )));
            }
            _ if !current => {}
            Outcome::Refused(problem) | Outcome::Stuck(problem) => {
                self.step_is_over(xid, id, StepOver::Refused);
                self.fail_saga(xid, id, problem);
            }
            Outcome::Failed(problem) => self.step_failed(xid, id, StepOver::Failed, problem, 0),
            Outcome::Later(problem, after_ms) => {
                self.step_failed(xid, id, StepOver::Failed, problem, *after_ms);
            }
            Outcome::Unavailable(problem) => {
                self.step_is_over(xid, id, StepOver::Unavailable);
                self.outage(xid, id, problem, 0);
            }
        }
        Some(Ok(()))
    }

    /// Handles an outcome for a saga step that is no longer running, because it has completed or is
    /// to be compensated. Returns `None` if the outcome belongs to the compensation.
    fn handle_late_step_outcome(
        &mut self,
        command: &FinishBranch,
    ) -> Option<Result<(), Rejection>> {
        let id = command.branch;
        let transaction = self.transaction_mut(command.xid);
        let branch = transaction.branch_mut(id)?;
        let not_ordered = matches!(branch.status, BranchStatus::Registered | BranchStatus::Done);
        let Outcome::Ran(result) = &command.outcome else {
            let of_compensation = !not_ordered || command.outcome == Outcome::Finished;
            return (!of_compensation).then_some(Ok(()));
        };
        #[cfg(feature = "planted-bugs")]
        if !not_ordered && planted::is(Bug::LateStepEndsCompensation) {
            self.branch_is_finished(command.xid, id);
            return Some(Ok(()));
        }
        // The rollback was decided before this result arrived. Record the step's result, so that
        // the next compensation order carries it.
        branch.was_done = true;
        let saga = transaction.saga.as_mut();
        if let Some(step) = saga.and_then(|saga| saga.step_mut(id))
            && step.result.is_none()
            && result.len() <= MAX_STEP_RESULT_BYTES
        {
            step.result = Some(result.clone());
            self.state.payload_bytes += result.len() as u64;
        }
        Some(Ok(()))
    }

    fn step_ran(&mut self, xid: Xid, id: BranchId, result: &Payload) {
        let waits = self.transaction_mut(xid).branch_mut(id).and_then(|branch| {
            branch.was_done = true;
            branch.next_attempt_at.take()
        });
        if let Some(at) = waits {
            self.state.deadlines.disarm(at, Timer::Attempt(xid, id));
        }
        self.effects.push(Effect::DropOrder { xid, branch: id });
        self.step_is_over(xid, id, StepOver::Done);
        if result.len() > MAX_STEP_RESULT_BYTES {
            let (found, limit) = (result.len(), MAX_STEP_RESULT_BYTES);
            let reason = format!("it returned {found} bytes, of {limit} that are allowed");
            let problem = Problem {
                reason,
                ..Problem::default()
            };
            return self.fail_saga(xid, id, &problem);
        }
        self.note_done(xid, id);
        let transaction = self.transaction_mut(xid);
        if let Some(branch) = transaction.branch_mut(id) {
            branch.failures = 0;
            branch.outages = 0;
            branch.problem = None;
            branch.transition(BranchEvent::Done);
        }
        let saga = transaction.saga.as_mut();
        if let Some(step) = saga.and_then(|saga| saga.step_mut(id)) {
            step.result = Some(result.clone());
        }
        self.state.payload_bytes += result.len() as u64;
        self.start_steps(xid);
        let saga = self.transaction_mut(xid).saga();
        if let Some(saga) = saga.filter(|saga| !saga.is_awaited()) {
            let waiter = Waiter::Request(xid, saga.request);
            let reply = Reply::SagaDone(saga.results(), None);
            self.effects.push(Effect::Answer { waiter, reply });
        }
        self.commit_if_complete(xid);
    }

    /// Fails a step's attempt that has timed out. The timer is already disarmed.
    pub(super) fn on_step_timeout(&mut self, xid: Xid, id: BranchId) {
        let saga = self.transaction_mut(xid).saga.as_mut();
        let Some(step) = saga.and_then(|saga| saga.step_mut(id)) else {
            return;
        };
        step.answer_by = None;
        let ms = step.plan.attempt_timeout_ms;
        let problem = Problem {
            reason: format!("no answer within {ms} ms"),
            ..Problem::default()
        };
        // Cancel the order if no agent has taken it yet. An agent that has taken it may still be
        // running it.
        self.effects.push(Effect::DropOrder { xid, branch: id });
        self.step_failed(xid, id, StepOver::TimedOut, &problem, 0);
    }

    fn step_failed(
        &mut self,
        xid: Xid,
        id: BranchId,
        how: StepOver,
        problem: &Problem,
        after_ms: u32,
    ) {
        self.step_is_over(xid, id, how);
        let transaction = self.transaction_mut(xid);
        let step = transaction.saga().and_then(|saga| saga.step_of(id));
        let policy = step.map(|step| step.plan.on_trouble);
        let Some(branch) = transaction.branch_mut(id) else {
            return;
        };
        let failures = branch.count_failure();
        match policy {
            Some(OnTrouble::Backward { attempts }) if failures >= attempts => {
                self.fail_saga(xid, id, problem);
            }
            _ => self.try_again(xid, id, failures, problem, after_ms),
        }
    }

    fn step_is_over(&mut self, xid: Xid, id: BranchId, how: StepOver) {
        self.disarm_step_timeout(xid, id);
        let branch = id;
        self.effects.push(Effect::StepOver { xid, branch, how });
    }

    /// Rolls back the transaction after a step has failed permanently, which compensates the steps
    /// that have started.
    fn fail_saga(&mut self, xid: Xid, id: BranchId, problem: &Problem) {
        self.note_failed(xid, id, problem);
        let transaction = self.transaction_mut(xid);
        let step = transaction.saga().and_then(|saga| saga.step_of(id));
        let name = step.map_or("", |step| step.name());
        let detail = size::text(&format!("{name}: {}", problem.reason));
        if let Some(branch) = transaction.branch_mut(id) {
            branch.problem = Some(Box::new(truncate_problem(problem)));
        }
        self.decide_roll_back(xid, RollBackReason::StepFailed(id, detail));
    }

    /// Stops the saga after the decision: no step is started or retried, and a caller that is
    /// waiting for the saga gets its reply.
    pub(super) fn end_plan(&mut self, xid: Xid, decided: &Reply) {
        let transaction = self.transaction_mut(xid);
        let rolls_back = transaction.status.decision() == Some(Decision::RollBack);
        let Some(saga) = &mut transaction.saga else {
            return;
        };
        let answer = saga.is_awaited().then(|| {
            if rolls_back {
                decided.clone()
            } else {
                Reply::SagaDone(saga.results(), Some(Decision::Commit))
            }
        });
        let (request, dropped) = (saga.request, saga.drop_unstarted());
        let running = transaction.branches.iter().filter(|b| b.is_running());
        let running: Vec<BranchId> = running.map(|branch| branch.id).collect();
        self.state.payload_bytes -= dropped;
        if let Some(reply) = answer {
            let waiter = Waiter::Request(xid, request);
            self.effects.push(Effect::Answer { waiter, reply });
        }
        for branch in running {
            self.stop_step(xid, branch);
        }
    }

    /// Stops waiting for a running step. Its compensation will find out whether it took effect.
    fn stop_step(&mut self, xid: Xid, id: BranchId) {
        self.disarm_step_timeout(xid, id);
        self.effects.push(Effect::DropOrder { xid, branch: id });
        let Some(branch) = self.transaction_mut(xid).branch_mut(id) else {
            return;
        };
        branch.action = Action::RollBack;
        branch.failures = 0;
        branch.outages = 0;
        if let Some(at) = branch.next_attempt_at.take() {
            self.state.deadlines.disarm(at, Timer::Attempt(xid, id));
        }
    }
}
