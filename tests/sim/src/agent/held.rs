//! Models held sessions: all of a transaction's work in a database runs in one XA transaction, in
//! the agent that registered it first. Other agents relay their work to that one.

use accede_core::{BranchId, Command, DoomBranch, HoldBranch, Outcome, Payload, RequestId, Xid};

use super::{
    Agent, AgentEvent,
    job::{Job, Phase},
    kept_open::Open,
};
use crate::{
    database::BranchKey,
    environment::Env,
    message::{Address, Message},
    oracle::Observation,
    work::{HeldWork, WorkError},
};

/// The state of a held session that an ordinary open branch lacks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    has_written: bool,
}

impl Agent {
    /// Runs a job in this agent's held session, if it has one. Returns false if the coordinator
    /// must be asked who holds it.
    pub(super) fn run_held(&mut self, env: &mut Env, number: u64) -> bool {
        let Some((xid, database, Some(work))) = self
            .jobs
            .get(&number)
            .map(|job| (job.xid, job.work.database, job.work.held))
        else {
            return false;
        };
        let mut open = self.kept_open.iter_mut();
        let session = open.find_map(|(key, open)| {
            let is_same = key.0 == xid && open.db_index == database;
            Some((key.1, open.held.as_mut().filter(|_| is_same)?))
        });
        let result = match session {
            Some((branch, held)) => {
                held.has_written |= work.writes;
                env.observe(&Observation::HeldWork {
                    xid,
                    branch,
                    database,
                    writes: work.writes,
                });
                Ok(())
            }
            None if work.is_relayed => Err(WorkError::Refused),
            None => return false,
        };
        self.end(env, number, result);
        true
    }

    pub(super) fn hold_command(&self, env: &Env, job: &Job, request: RequestId) -> Option<Command> {
        Some(Command::HoldBranch(HoldBranch {
            xid: job.xid,
            request,
            agent: self.process,
            resource: env.databases[job.work.database].resource.clone(),
            commits_last: job.work.held?.commits_last,
            holder: Payload::from(&[self.number as u8][..]),
        }))
    }

    /// Opens the held session that the coordinator has registered for a job.
    pub(super) fn held_here(
        &mut self,
        env: &mut Env,
        number: u64,
        branch: BranchId,
        give_up_ms: u32,
    ) {
        let Some(&Job {
            xid,
            ref work,
            phase: Phase::Asking { since, .. },
            ..
        }) = self.jobs.get(&number)
        else {
            return;
        };
        let open = Open {
            db_index: work.database,
            give_up_at: since + u64::from(give_up_ms),
            held: Some(Held { has_written: false }),
        };
        if !env.databases[open.db_index].up {
            self.doom_held(env, (xid, branch), "its database is down");
            return self.end(env, number, Err(WorkError::DatabaseDown));
        }
        self.kept_open.insert((xid, branch), open);
        let ms = open.give_up_at.saturating_sub(env.now);
        env.agent_later(ms, self.me(), AgentEvent::OpenTooLong((xid, branch)));
        self.run_held(env, number);
    }

    /// Passes a job on to the holder, which responds to the client itself.
    pub(super) fn relay(&mut self, env: &mut Env, number: u64, holder: &[u8]) {
        let Some(Job {
            client: (from, tag),
            xid,
            mut work,
            ..
        }) = self.jobs.remove(&number)
        else {
            return;
        };
        work.held = work.held.map(|held| HeldWork {
            is_relayed: true,
            ..held
        });
        let to = Address::Agent(holder[0].into());
        env.note(self.me().address, Some(xid), || {
            format!("relays its work to {to}")
        });
        env.send(
            self.me().address,
            to,
            None,
            Message::Work {
                from,
                tag,
                xid,
                work,
            },
        );
    }

    /// Rolls back a held session without an order.
    pub(super) fn doom_held(&mut self, env: &mut Env, (xid, branch): (Xid, BranchId), why: &str) {
        self.kept_open.remove(&(xid, branch));
        let detail = why.to_owned();
        self.deliver(
            env,
            Command::DoomBranch(DoomBranch {
                xid,
                branch,
                detail,
            }),
        );
    }

    /// Ends a held session that only read, without a trace in its database. Only this agent's
    /// memory then answers a repeated order.
    pub(super) fn end_if_read_only(&mut self, env: &mut Env, key: BranchKey) -> Option<Outcome> {
        let held = self.kept_open.get(&key).and_then(|open| open.held);
        if held.is_some_and(|held| !held.has_written) {
            self.kept_open.remove(&key);
            self.read_only.insert(key);
            let (xid, branch) = key;
            env.note(self.me().address, Some(xid), || {
                format!("branch {} only read", branch.0)
            });
            env.observe(&Observation::ReadOnly { xid, branch });
        }
        self.read_only.contains(&key).then_some(Outcome::Finished)
    }
}
