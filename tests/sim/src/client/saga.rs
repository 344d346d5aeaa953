//! Builds a saga for the coordinator to run in a transaction.

use accede_core::{Command, Decision, OnTrouble, Payload, RequestId, StartSaga, StepPlan, Xid};

use super::{Client, ClientEvent, script::Ending};
use crate::{database::action_of, environment::Env};

/// The input that makes a participant refuse a saga step.
pub(crate) const REFUSED_INPUT: &[u8] = b"cannot";

/// The plan of a saga, chosen at random when its transaction begins.
#[derive(Clone, Debug)]
pub(super) struct SagaScript {
    steps: Vec<StepPlan>,
    commit_when_done: bool,
    /// If set, the client rolls back after this many milliseconds, even if the saga is still
    /// running.
    pub(super) abort_after_ms: Option<u64>,
}

impl SagaScript {
    pub(super) fn draw(env: &mut Env) -> Self {
        let databases = env.plan.databases as u64;
        let random = &mut env.random;
        let count = random.between(1, 5) as u16;
        let steps = (0..count).map(|at| {
            let after = (0..at).filter(|_| random.chance(500)).collect();
            let input = if random.chance(60) {
                REFUSED_INPUT
            } else {
                b"go"
            };
            let on_trouble = if random.chance(300) {
                OnTrouble::Forward
            } else {
                let attempts = random.between(1, 4) as u32;
                OnTrouble::Backward { attempts }
            };
            StepPlan {
                name: format!("step {at}").into(),
                resource: action_of(random.below(databases) as usize),
                callback: false,
                input: Payload::from(input),
                after,
                attempt_timeout_ms: random.between(20, 4_000) as u32,
                on_trouble,
            }
        });
        let steps = steps.collect();
        let commit_when_done = random.chance(600);
        let abort_after = random.chance(150).then(|| random.between(5, 800));
        Self {
            steps,
            commit_when_done,
            abort_after_ms: abort_after,
        }
    }
}

impl Client {
    /// Builds the command that starts a transaction's saga. Each retry gets the same command.
    pub(super) fn start_saga(&self, xid: Xid, tag: u64) -> Option<Command> {
        let saga = self.transactions.get(&xid)?.script.saga.as_ref()?;
        Some(Command::StartSaga(StartSaga {
            xid,
            request: RequestId {
                process: self.process,
                sequence: tag,
            },
            steps: saga.steps.clone(),
            commit_when_done: saga.commit_when_done,
        }))
    }

    /// Handles a completed saga, and requests the commit unless the saga committed automatically.
    pub(super) fn saga_done(&mut self, env: &mut Env, xid: Xid) {
        let saga = self.transactions.get(&xid);
        let saga = saga.and_then(|t| t.script.saga.as_ref());
        if saga.is_some_and(|saga| saga.commit_when_done) {
            return self.on_decision(env, xid, Decision::Commit);
        }
        self.ask_instead(env, xid, Ending::Commit);
    }

    /// Rolls back a transaction if it is still waiting for its saga.
    pub(super) fn abort_saga(&mut self, env: &mut Env, xid: Xid, tag: u64) {
        let asked = self.transactions.get(&xid).and_then(|t| t.asked);
        if asked == Some((Ending::Saga, tag)) {
            self.ask_instead(env, xid, Ending::RollBack);
        }
    }

    fn ask_instead(&mut self, env: &mut Env, xid: Xid, ending: Ending) {
        let tag = self.next_tag();
        if let Some(transaction) = self.transactions.get_mut(&xid) {
            transaction.asked = Some((ending, tag));
        }
        let timeout = ClientEvent::RequestTimeout(xid, tag);
        env.client_later(super::transaction::RESPONSE_TIMEOUT_MS, self.me(), timeout);
        self.ask_decision(env, xid, tag);
    }
}
