//! Models branches that have promised to commit: 3PC participants, TCC tries and prepared XA
//! transactions. One decision table governs how they handle orders and what a 3PC participant does
//! on a timeout; TCC and XA use a subset of it.

use accede_core::{
    Mode, Outcome,
    alone::{Knows, May, Phase, Standing, may},
};

use super::{
    Agent, AgentEvent,
    phase_two::{Job, problem},
};
use crate::{database::BranchKey, message::Ask, oracle::News, outside::Outside};

/// How long a 3PC participant waits for an order before it queries the coordinator.
const TIME_OUT_MS: u64 = 4_000;
/// How long a 3PC participant waits for the response to its query.
const ANSWER_MS: u64 = 1_500;

/// The database index and key of a 3PC branch that the agent has queried.
pub(super) type Asked = (usize, BranchKey);

impl Agent {
    /// Executes an order for a branch that made a promise.
    pub(super) fn order_of_promise(
        &self,
        out: &mut Outside,
        place: usize,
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
        match self.act(out, place, promise, knows, false) {
            May::PreCommit => Outcome::PreCommitted,
            May::Never => Outcome::Stuck(problem("impossible state")),
            _ => Outcome::Finished,
        }
    }

    /// Performs the action that the decision table prescribes, and returns that action.
    fn act(
        &self,
        out: &mut Outside,
        place: usize,
        (key, mode): (BranchKey, Mode),
        knows: Knows,
        alone: bool,
    ) -> May {
        let phase = out.databases[place].phase(key);
        let allowed = may(phase, knows);
        let next = match allowed {
            May::PreCommit => Phase::PreCommitted,
            May::Commit => Phase::Committed,
            // Aborting also fences off a branch that has not voted yet.
            May::Abort => Phase::Aborted,
            May::Never => {
                let (xid, branch) = key;
                out.tell(&News::CannotBe {
                    xid,
                    branch,
                    phase,
                    knows,
                });
                return allowed;
            }
            May::Choose | May::Ask | May::Rest => return allowed,
        };
        let now = out.now;
        out.databases[place].turn(key, mode, next, now);
        self.turned(out, key, (phase, next), alone);
        allowed
    }

    pub(super) fn turned(
        &self,
        out: &mut Outside,
        (xid, branch): BranchKey,
        (from, to): (Phase, Phase),
        alone: bool,
    ) {
        out.note(self.me().address, Some(xid), || {
            let how = if alone { ", on its own" } else { "" };
            format!("branch {} goes from {from:?} to {to:?}{how}", branch.0)
        });
        out.tell(&News::Promise {
            xid,
            branch,
            from,
            to,
        });
    }

    /// Queries the coordinator about 3PC branches that have waited too long for an order.
    pub(super) fn look_for_promises(&mut self, out: &mut Outside) {
        let ms = out.random.between(1_500, 4_000);
        out.agent_later(ms, self.me(), AgentEvent::Alone);
        let before = out.now.saturating_sub(TIME_OUT_MS);
        let mut asked: Vec<Asked> = Vec::new();
        for place in &self.databases {
            let database = &out.databases[*place];
            if database.up {
                let old = database.unheard_promises(before).into_iter();
                asked.extend(old.map(|key| (*place, key)));
            }
        }
        if asked.is_empty() || self.asked.is_some() {
            return;
        }
        let tag = self.next_number();
        if self.connected {
            let xids = asked.iter().map(|(_, (xid, _))| *xid).collect();
            out.ask(self.me(), tag, Ask::Standing(xids));
        }
        self.asked = Some((tag, asked));
        out.agent_later(ANSWER_MS, self.me(), AgentEvent::NoAnswer(tag));
    }

    /// Lets the queried branches act on the coordinator's response.
    pub(super) fn told(&mut self, out: &mut Outside, tag: u64, standings: &[Standing]) {
        let Some((_, asked)) = self.asked.take_if(|(asked, _)| *asked == tag) else {
            return;
        };
        for ((place, key), standing) in asked.into_iter().zip(standings) {
            let knows = match standing {
                Standing::Known(knows) => *knows,
                Standing::NeverBegun | Standing::Forgotten => Knows::Silence,
            };
            self.act_alone(out, place, key, knows);
        }
    }

    /// Lets the queried branches act on their own, because the query timed out.
    pub(super) fn silence(&mut self, out: &mut Outside, tag: u64) {
        let Some((_, asked)) = self.asked.take_if(|(asked, _)| *asked == tag) else {
            return;
        };
        for (place, key) in asked {
            self.act_alone(out, place, key, Knows::Silence);
        }
    }

    fn act_alone(&self, out: &mut Outside, place: usize, key: BranchKey, knows: Knows) {
        if out.databases[place].up {
            self.act(out, place, (key, Mode::ThreePhase), knows, true);
        }
    }
}
