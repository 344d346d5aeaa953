//! Validates a saga plan and attaches it to a transaction.

use alloc::boxed::Box;
use core::hash::Hasher as _;

use super::size;
use crate::{
    command::{Command, StartSaga},
    handle::Context,
    hash::FoldHasher,
    limits::{
        MAX_PAYLOAD_BYTES, MAX_PLAN_BYTES, MAX_STEP_ATTEMPTS, MAX_STEPS, MAX_TIMEOUT_MS,
        MAX_URL_BYTES,
    },
    reply::{Decision, Rejection, Reply, Waiter, Whereabouts},
    saga::{OnTrouble, Saga, Step, StepPlan},
    state::State,
    transaction::{Answer, Transaction},
};

impl Context<'_> {
    pub(crate) fn start_saga(&mut self, command: StartSaga) -> Reply {
        let (xid, request) = (command.xid, command.request);
        if let Err(rejection) = validate(&command.steps) {
            return Reply::Refused(rejection);
        }
        let content = digest(&command);
        let transaction = self.state.transactions.get(xid);
        if let Some(reply) = transaction.and_then(|t| repeated(t, &command, content)) {
            return reply;
        }
        if self.state.whereabouts(xid) == Whereabouts::NotBegun {
            return self.park(xid, request, Command::StartSaga(command));
        }
        if let Err(rejection) = self.admit_saga(&command) {
            return Reply::Refused(rejection);
        }
        let StartSaga {
            steps,
            commit_when_done,
            ..
        } = command;
        let steps = steps.into_iter().map(|plan| self.state.unstarted(plan));
        let saga = Saga {
            request,
            content,
            commit_when_done,
            steps: steps.collect(),
        };
        self.state.payload_bytes += saga.payload_bytes();
        self.transaction_mut(xid).saga = Some(Box::new(saga));
        self.start_steps(xid);
        Reply::Waiting(Waiter::Request(xid, request))
    }

    /// Checks whether the transaction can accept this saga plan now. The first check that fails
    /// determines the refusal.
    fn admit_saga(&mut self, command: &StartSaga) -> Result<(), Rejection> {
        let unknown = command.steps.iter().find(|step| {
            let known = self.state.actions.contains(&step.resource);
            !step.callback && !known
        });
        let unknown = unknown.map(|step| step.resource.clone());
        let payloads = command.steps.iter().map(|step| step.input.len() as u64);
        let capacity_check = self.state.check_payload_capacity(payloads.sum());
        let limit = self.state.branch_limit();
        let transaction = self.known(command.xid)?;
        if let Some(known) = transaction.request(command.request) {
            return Err(match known.answer {
                Answer::Withdrawn => Rejection::Withdrawn,
                _ => Rejection::DifferentContent,
            });
        }
        if transaction.lock.is_some() {
            return Err(super::request::IS_A_LOCK);
        }
        if transaction.saga().is_some() {
            return Err(Rejection::OtherSaga);
        }
        if let Some(decision) = transaction.decision() {
            return Err(Rejection::AlreadyDecided(decision));
        }
        if transaction.commit_asked() {
            return Err(Rejection::CommitAsked);
        }
        if let Some(action) = unknown {
            return Err(Rejection::ActionUnknown { action });
        }
        limit.admits(transaction, command.steps.len())?;
        capacity_check
    }
}

impl State {
    fn unstarted(&self, mut plan: StepPlan) -> Step {
        // Intern the action name, so that all steps share one copy.
        plan.resource = self.interned_name(plan.resource);
        Step {
            plan,
            branch: None,
            result: None,
            answer_by: None,
        }
    }
}

/// Returns the reply if `command` reuses the request id of the transaction's existing plan.
fn repeated(transaction: &Transaction, command: &StartSaga, content: u64) -> Option<Reply> {
    let saga = transaction.saga()?;
    if saga.request != command.request {
        return None;
    }
    if saga.content != content {
        return Some(Reply::Refused(Rejection::DifferentContent));
    }
    Some(match transaction.decision() {
        Some(decision @ Decision::RollBack) => Reply::Decided(decision, transaction.reason.clone()),
        None if saga.is_awaited() => Reply::Waiting(Waiter::Request(transaction.xid, saga.request)),
        decision @ (None | Some(Decision::Commit)) => Reply::SagaDone(saga.results(), decision),
    })
}

/// Validates a saga plan's sizes, names and dependencies, without looking at the state. The first
/// check that fails determines the refusal.
pub(super) fn validate(steps: &[StepPlan]) -> Result<(), Rejection> {
    size::check("the number of saga steps", steps.len(), MAX_STEPS)?;
    for step in steps {
        size::name("a step's name", &step.name)?;
        if step.callback {
            size::check("a callback's URL", step.resource.len(), MAX_URL_BYTES)?
        } else {
            size::name("an action's name", &step.resource)?
        }
        size::check("a step's input", step.input.len(), MAX_PAYLOAD_BYTES)?;
        let timeout = step.attempt_timeout_ms as usize;
        let what = "a step's attempt timeout in milliseconds";
        size::check(what, timeout, MAX_TIMEOUT_MS as usize)?;
        if let OnTrouble::Backward { attempts } = step.on_trouble {
            let limit = MAX_STEP_ATTEMPTS as usize;
            size::check(
                "the number of attempts for a step",
                attempts as usize,
                limit,
            )?;
        }
    }
    let bytes = steps.iter().map(|step| step.input.len()).sum();
    size::check("the total size of a saga's inputs", bytes, MAX_PLAN_BYTES)?;
    if steps.is_empty() {
        return Err(Rejection::Malformed("a saga must have at least one step"));
    }
    for (at, step) in steps.iter().enumerate() {
        validate_step(at, step)?;
        if steps[..at].iter().any(|earlier| earlier.name == step.name) {
            let why = "step names must be unique within a saga";
            return Err(Rejection::Malformed(why));
        }
    }
    Ok(())
}

fn validate_step(at: usize, step: &StepPlan) -> Result<(), Rejection> {
    let malformed = |why| Err(Rejection::Malformed(why));
    if step.name.is_empty() || step.resource.is_empty() {
        return malformed("a step must have a name and either an action or a callback URL");
    }
    if step.attempt_timeout_ms == 0 {
        return malformed("a step's attempt timeout must be at least one millisecond");
    }
    if step.on_trouble == (OnTrouble::Backward { attempts: 0 }) {
        return malformed("a step must have at least one attempt");
    }
    if step.after.iter().any(|before| usize::from(*before) >= at) {
        return malformed("a step can only depend on earlier steps in the plan");
    }
    if step.after.windows(2).any(|pair| pair[0] >= pair[1]) {
        return malformed("a step's dependencies must be sorted and unique");
    }
    Ok(())
}

/// Returns a digest of a plan's content, which is used to recognize retries.
fn digest(command: &StartSaga) -> u64 {
    let mut hash = FoldHasher::default();
    hash.write_u64(u64::from(command.commit_when_done));
    for step in &command.steps {
        hash.write(step.name.as_bytes());
        hash.write(step.resource.as_bytes());
        hash.write_u64(u64::from(step.callback));
        hash.write(&step.input);
        hash.write_usize(step.after.len());
        step.after
            .iter()
            .for_each(|at| hash.write_u64((*at).into()));
        hash.write_u64(step.attempt_timeout_ms.into());
        hash.write_u64(match step.on_trouble {
            OnTrouble::Forward => 0,
            OnTrouble::Backward { attempts } => attempts.into(),
        });
    }
    hash.finish()
}
