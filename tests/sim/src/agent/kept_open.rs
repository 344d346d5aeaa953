//! Models an XA transaction that is kept open: its statements are done and acknowledged, and it
//! waits for the order to prepare or to commit in one phase. A crash of its agent or database loses
//! the transaction, and the agent that then receives the order marks the branch as aborted.

use accede_core::{
    BranchDone, BranchId, Command, DoomBranch, Mode, Outcome, RequestId, alone::Phase,
};

use super::{
    Agent, AgentEvent,
    held::Held,
    phase_two::{Job, problem},
};
use crate::{
    database::{BranchKey, NotCommitted},
    environment::Env,
};

/// How often the agent checks again whether an order has ended a branch that is kept open.
const OPEN_POLL_MS: u64 = 500;

/// The local transaction of an XA branch that is kept open.
#[derive(Clone, Copy, Debug)]
pub(super) struct Open {
    pub(super) db_index: usize,
    pub(super) give_up_at: u64,
    pub(super) held: Option<Held>,
}

impl Agent {
    /// Leaves an XA branch open and unprepared, as the coordinator's response to its registration
    /// instructed.
    pub(super) fn keep_open(
        &mut self,
        env: &mut Env,
        number: u64,
        (_, branch, give_up_at): (RequestId, BranchId, u64),
    ) {
        let Some(job) = self.jobs.get(&number) else {
            return;
        };
        let (key, db_index) = ((job.xid, branch), job.work.database);
        self.kept_open.insert(
            key,
            Open {
                db_index,
                give_up_at,
                held: None,
            },
        );
        let ms = env.random.between(200, 3_000);
        env.agent_later(ms, self.me(), AgentEvent::OpenTooLong(key));
        self.end(env, number, Ok(()));
    }

    /// Prepares a branch without an order, because it has been kept open for too long. A held
    /// branch rolls back instead.
    pub(super) fn open_too_long(&mut self, env: &mut Env, key: BranchKey) {
        if !self.kept_open.contains_key(&key) {
            return;
        }
        if self.running_orders.contains_key(&key) {
            // Check again later: the running order may fail, or another agent may end the branch.
            return env.agent_later(OPEN_POLL_MS, self.me(), AgentEvent::OpenTooLong(key));
        }
        if self.kept_open[&key].held.is_some() {
            return self.doom_held(env, key, "its deadline has passed");
        }
        let (xid, branch) = key;
        let command = match self.prepare_open(env, key) {
            Some(Ok(())) => Command::BranchDone(BranchDone { xid, branch }),
            _ => Command::DoomBranch(DoomBranch {
                xid,
                branch,
                detail: "it could not be prepared".to_owned(),
            }),
        };
        self.deliver(env, command);
    }

    fn prepare_open(&mut self, env: &mut Env, key: BranchKey) -> Option<Result<(), NotCommitted>> {
        let Open {
            db_index,
            give_up_at,
            ..
        } = self.kept_open.remove(&key)?;
        let now = env.now;
        let promised = env.databases[db_index].promise(key, Mode::Xa, give_up_at, now);
        if promised.is_ok() {
            self.report_phase(env, key, (Phase::Working, Phase::Prepared), false);
        }
        Some(promised)
    }

    /// Forgets the XA branches that were kept open in a database whose connections broke.
    pub(super) fn open_lost(&mut self, database: usize) {
        self.kept_open.retain(|_, open| open.db_index != database);
    }

    /// Whether the branch may be about to be kept open, because an XA registration of its
    /// transaction is still waiting for the response.
    pub(super) fn may_open(&self, db_index: usize, key: BranchKey) -> bool {
        let registers = |job: &super::job::Job| {
            job.xid == key.0
                && job.work.database == db_index
                && job.work.promises == Some(Mode::Xa)
                && job.asking().is_some()
        };
        !self.kept_open.contains_key(&key) && self.jobs.values().any(registers)
    }

    /// Executes an order to prepare, or to commit in one phase, a branch that was kept open.
    pub(super) fn execute_open_order(
        &mut self,
        env: &mut Env,
        db_index: usize,
        key: BranchKey,
        job: Job,
    ) -> Outcome {
        if let Some(outcome) = self.end_if_read_only(env, key) {
            return outcome;
        }
        let phase = env.databases[db_index].phase(key);
        match (job, phase) {
            (Job::Prepare, _) if self.kept_open.contains_key(&key) => {
                match self.prepare_open(env, key) {
                    Some(Ok(())) => Outcome::Prepared,
                    _ => Outcome::Refused(problem("it came too late")),
                }
            }
            (Job::CommitOnePhase, Phase::Working) if self.kept_open.remove(&key).is_some() => {
                self.commit_open(env, db_index, key);
                Outcome::Finished
            }
            (Job::Prepare, Phase::Prepared) => Outcome::Prepared,
            (Job::CommitOnePhase, Phase::Prepared) => {
                let now = env.now;
                env.databases[db_index].set_phase(key, Mode::Xa, Phase::Committed, now);
                self.report_phase(env, key, (phase, Phase::Committed), false);
                Outcome::Finished
            }
            (Job::CommitOnePhase, Phase::Committed) => Outcome::Finished,
            #[cfg(feature = "planted-bugs")]
            (Job::Prepare, Phase::Working)
                if accede_core::planted::is(accede_core::planted::Bug::LostSessionOnlyRead) =>
            {
                Outcome::Finished
            }
            (_, Phase::Working) => {
                let now = env.now;
                env.databases[db_index].set_phase(key, Mode::Xa, Phase::Aborted, now);
                self.report_phase(env, key, (phase, Phase::Aborted), false);
                Outcome::Refused(problem("its session is gone"))
            }
            (_, Phase::Aborted) => {
                self.kept_open.remove(&key);
                Outcome::Refused(problem("it was fenced off"))
            }
            (_, Phase::Prepared | Phase::PreCommitted | Phase::Committed) => {
                Outcome::Stuck(problem("impossible state"))
            }
        }
    }

    fn commit_open(&self, env: &mut Env, db_index: usize, key: BranchKey) {
        let now = env.now;
        #[cfg(feature = "planted-bugs")]
        let fenced = !accede_core::planted::is(accede_core::planted::Bug::CommittedWithoutFence);
        #[cfg(not(feature = "planted-bugs"))]
        let fenced = true;
        if fenced {
            env.databases[db_index].set_phase(key, Mode::Xa, Phase::Committed, now);
        }
        self.report_phase(env, key, (Phase::Working, Phase::Committed), false);
    }
}
