//! Models branches that have promised to commit: 3PC participants, TCC tries and prepared XA
//! transactions. The table in `accede_core::alone` defines how they handle orders and what a 3PC
//! participant does on a timeout; TCC and XA use a subset of that table.

use accede_core::{
    Mode, Outcome,
    alone::{Knows, May, Phase, Standing, may},
};

use super::{
    Agent, AgentEvent,
    phase_two::{Job, problem},
};
use crate::{database::BranchKey, environment::Env, message::Request, oracle::Observation};

/// How long a 3PC participant waits for an order before it queries the coordinator.
const TIME_OUT_MS: u64 = 4_000;
/// How long a 3PC participant waits for the response to its query.
const ANSWER_MS: u64 = 1_500;

/// The database index and key of a 3PC branch about which the agent has queried the coordinator.
pub(super) type QueriedBranch = (usize, BranchKey);

impl Agent {
    /// Executes a phase-two order for a 3PC, TCC or XA branch.
    pub(super) fn execute_promise_order(
        &self,
        env: &mut Env,
        db_index: usize,
        promise: (BranchKey, Mode),
        job: Job,
    ) -> Outcome {
        let knows = match job {
            Job::Commit => Knows::Committing,
            Job::PreCommit => Knows::PreCommitted,
            Job::RollBack { .. } => Knows::RollingBack,
            Job::Run { .. }
            | Job::Compensate
            | Job::Prepare
            | Job::CommitOnePhase
            | Job::Receive(_) => {
                return Outcome::Stuck(problem("it is not a saga step"));
            }
        };
        match self.act(env, db_index, promise, knows, false) {
            May::PreCommit => Outcome::PreCommitted,
            May::Never => Outcome::Stuck(problem("impossible state")),
            _ => Outcome::Finished,
        }
    }

    /// Performs and returns the action that `accede_core::alone` prescribes for the branch's phase
    /// and for what it `knows` of the decision.
    fn act(
        &self,
        env: &mut Env,
        db_index: usize,
        (key, mode): (BranchKey, Mode),
        knows: Knows,
        alone: bool,
    ) -> May {
        let phase = env.databases[db_index].phase(key);
        let allowed = may(phase, knows);
        let next = match allowed {
            May::PreCommit => Phase::PreCommitted,
            May::Commit => Phase::Committed,
            // Recording the abort also stops a branch that has not voted yet from voting later.
            May::Abort => Phase::Aborted,
            May::Never => {
                let (xid, branch) = key;
                env.observe(&Observation::Contradiction {
                    xid,
                    branch,
                    phase,
                    knows,
                });
                return allowed;
            }
            May::Choose | May::Ask | May::Rest => return allowed,
        };
        let now = env.now;
        env.databases[db_index].set_phase(key, mode, next, now);
        self.report_phase(env, key, (phase, next), alone);
        allowed
    }

    pub(super) fn report_phase(
        &self,
        env: &mut Env,
        (xid, branch): BranchKey,
        (from, to): (Phase, Phase),
        alone: bool,
    ) {
        env.note(self.me().address, Some(xid), || {
            let how = if alone { ", on its own" } else { "" };
            format!("branch {} goes from {from:?} to {to:?}{how}", branch.0)
        });
        env.observe(&Observation::Promise {
            xid,
            branch,
            from,
            to,
        });
    }

    /// Queries the coordinator about 3PC branches that have waited too long for an order.
    pub(super) fn look_for_promises(&mut self, env: &mut Env) {
        let ms = env.random.between(1_500, 4_000);
        env.agent_later(ms, self.me(), AgentEvent::CheckPromises);
        let before = env.now.saturating_sub(TIME_OUT_MS);
        let mut asked: Vec<QueriedBranch> = Vec::new();
        for db_index in &self.databases {
            let database = &env.databases[*db_index];
            if database.up {
                let old = database.timed_out_promises(before).into_iter();
                asked.extend(old.map(|key| (*db_index, key)));
            }
        }
        if asked.is_empty() || self.asked.is_some() {
            return;
        }
        let tag = self.next_number();
        if self.connected {
            let xids = asked.iter().map(|(_, (xid, _))| *xid).collect();
            env.ask(self.me(), tag, Request::Standing(xids));
        }
        self.asked = Some((tag, asked));
        env.agent_later(ANSWER_MS, self.me(), AgentEvent::QueryTimeout(tag));
    }

    /// Lets waiting 3PC branches act on the transaction states that the coordinator has returned.
    pub(super) fn on_standings(&mut self, env: &mut Env, tag: u64, standings: &[Standing]) {
        let Some((_, asked)) = self.asked.take_if(|(asked, _)| *asked == tag) else {
            return;
        };
        for ((db_index, key), standing) in asked.into_iter().zip(standings) {
            let knows = match standing {
                Standing::Known(knows) => *knows,
                Standing::NeverBegun | Standing::Forgotten => Knows::Silence,
            };
            self.act_alone(env, db_index, key, knows);
        }
    }

    /// Lets waiting 3PC branches act without the coordinator, because the query to it timed out.
    pub(super) fn on_query_timeout(&mut self, env: &mut Env, tag: u64) {
        let Some((_, asked)) = self.asked.take_if(|(asked, _)| *asked == tag) else {
            return;
        };
        for (db_index, key) in asked {
            self.act_alone(env, db_index, key, Knows::Silence);
        }
    }

    fn act_alone(&self, env: &mut Env, db_index: usize, key: BranchKey, knows: Knows) {
        if env.databases[db_index].up {
            self.act(env, db_index, (key, Mode::ThreePhase), knows, true);
        }
    }
}
