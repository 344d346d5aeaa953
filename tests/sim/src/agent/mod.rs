//! A model agent that runs branches in its databases, registers them, and finishes them when
//! ordered.
//!
//! A crash loses the agent's memory, but its databases keep what was committed.

mod connection;
mod held;
mod job;
mod kept_open;
mod phase_one;
mod phase_two;
mod promises;

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{Attempt, BranchId, Command, Epoch, ProcessId, Reply, RequestId};

use self::{job::Job, kept_open::Open, phase_two::RunningOrder, promises::QueriedBranch};
use crate::{
    database::{BranchKey, LocalId, NotCommitted},
    environment::Env,
    message::{Address, Message, Peer, Request, Response},
    oracle::Observation,
};

/// An agent's timers and internal events.
#[derive(Debug)]
pub(crate) enum AgentEvent {
    Start,
    ConnectionLost(u64),
    Connect,
    /// A local lock was granted to the phase-one job with this number.
    LocalLock(u64),
    /// A phase-one job's wait for a local lock times out.
    LocalLockTimeout(u64),
    /// Checks whether a phase-one job is still waiting for local locks in this local transaction.
    Blocked(u64, LocalId),
    /// A phase-one job starts over after the coordinator refused its request.
    Retry(u64),
    /// Sends or resends a phase-one job's request to the coordinator.
    Request(u64, RequestId),
    /// A phase-one job's request to the coordinator times out.
    RequestTimeout(u64, RequestId),
    /// A phase-one job's COMMIT arrives at the database.
    CommitArrives(u64),
    /// The database's response to COMMIT arrives, or `None` if it was lost.
    CommitAnswered(u64, Option<Result<(), NotCommitted>>),
    /// Resends a phase-one outcome that the coordinator has not acknowledged.
    Deliver(u64),
    /// Executes phase two of a branch.
    PhaseTwo(BranchKey),
    /// Reports the outcome of phase two to the coordinator.
    PhaseTwoDone(BranchKey, accede_core::Outcome),
    /// Looks for old marker rows that rollbacks left in the undo log, to delete them.
    Sweep,
    /// Looks for 3PC branches that have waited too long for an order.
    CheckPromises,
    /// The agent's query to the coordinator about waiting 3PC branches times out.
    QueryTimeout(u64),
    /// A branch has been kept open for too long.
    OpenTooLong(BranchKey),
}

/// The attempt number and epoch that the response to an order must echo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OrderVersion {
    attempt: Attempt,
    epoch: Epoch,
}

/// A model agent. The struct persists across restarts, which `incarnation` counts.
pub(crate) struct Agent {
    pub(crate) number: usize,
    /// The indexes of the databases that the agent serves.
    pub(crate) databases: Vec<usize>,
    incarnation: u32,
    alive: bool,
    process: ProcessId,
    session: u64,
    connected: bool,
    /// The correlation id of the latest attempt to connect to the coordinator.
    attach_tag: Option<u64>,
    last_number: u64,
    jobs: BTreeMap<u64, Job>,
    /// Reports of phase-one outcomes that the coordinator has not acknowledged, by correlation id.
    deliveries: BTreeMap<u64, Command>,
    running_orders: BTreeMap<BranchKey, RunningOrder>,
    /// The XA branches that are kept open.
    kept_open: BTreeMap<BranchKey, Open>,
    /// The held branches that have ended without writing.
    read_only: BTreeSet<BranchKey>,
    /// The correlation id of the undo log cleanup's latest query to the coordinator, and the
    /// database being cleaned up.
    sweep: Option<(u64, usize)>,
    sweeps: usize,
    /// The correlation id of the latest query to the coordinator about waiting 3PC branches, and
    /// those branches.
    asked: Option<(u64, Vec<QueriedBranch>)>,
}

impl Agent {
    pub(crate) fn new(number: usize, databases: Vec<usize>) -> Self {
        Self {
            number,
            databases,
            incarnation: 0,
            alive: false,
            process: ProcessId(0),
            session: 0,
            connected: false,
            attach_tag: None,
            last_number: 0,
            jobs: BTreeMap::new(),
            deliveries: BTreeMap::new(),
            running_orders: BTreeMap::new(),
            kept_open: BTreeMap::new(),
            read_only: BTreeSet::new(),
            sweep: None,
            sweeps: 0,
            asked: None,
        }
    }

    pub(crate) fn me(&self) -> Peer {
        Peer {
            address: Address::Agent(self.number),
            incarnation: self.incarnation,
            process: self.process,
            session: self.session,
        }
    }

    /// Describes the agent's unfinished work, if any.
    pub(crate) fn unfinished(&self) -> Option<&'static str> {
        match self {
            Self { alive: false, .. } => Some("an agent is down"),
            Self {
                connected: false, ..
            } => Some("an agent is not connected"),
            Self { jobs, .. } if !jobs.is_empty() => Some("an agent is busy"),
            Self { deliveries, .. } if !deliveries.is_empty() => {
                Some("the end of a branch is not acknowledged")
            }
            Self { running_orders, .. } if !running_orders.is_empty() => {
                Some("an order is in progress")
            }
            Self { kept_open, .. } if !kept_open.is_empty() => Some("a branch is kept open"),
            Self { .. } => None,
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(crate) fn handle(&mut self, env: &mut Env, incarnation: u32, event: AgentEvent) {
        if incarnation != self.incarnation {
            return;
        }
        match event {
            AgentEvent::Start => self.start(env),
            AgentEvent::ConnectionLost(session) => self.connection_lost(env, session),
            AgentEvent::Connect => self.connect(env),
            AgentEvent::LocalLock(job) => self.acquire_locks(env, job),
            AgentEvent::LocalLockTimeout(job) => self.local_lock_timeout(env, job),
            AgentEvent::Blocked(job, local) => self.blocked(env, job, local),
            AgentEvent::Retry(job) => self.open(env, job),
            AgentEvent::Request(job, request) => self.request(env, job, request),
            AgentEvent::RequestTimeout(job, request) => self.request_timed_out(env, job, request),
            AgentEvent::CommitArrives(job) => self.commit_arrives(env, job),
            AgentEvent::CommitAnswered(job, answer) => self.commit_answered(env, job, answer),
            AgentEvent::Deliver(tag) => self.deliver_again(env, tag),
            AgentEvent::PhaseTwo(key) => self.phase_two(env, key),
            AgentEvent::PhaseTwoDone(key, outcome) => self.phase_two_done(env, key, outcome),
            AgentEvent::Sweep => self.sweep(env),
            AgentEvent::CheckPromises => self.look_for_promises(env),
            AgentEvent::QueryTimeout(tag) => self.on_query_timeout(env, tag),
            AgentEvent::OpenTooLong(key) => self.open_too_long(env, key),
        }
    }

    /// Whether the agent is running, and in this incarnation if one is given.
    pub(crate) fn is_running(&self, incarnation: Option<u32>) -> bool {
        self.alive && incarnation.is_none_or(|incarnation| incarnation == self.incarnation)
    }

    /// Handles a message from the network.
    pub(crate) fn receive(&mut self, env: &mut Env, message: Message) {
        match message {
            Message::Work {
                from,
                tag,
                xid,
                work,
            } => self.begin(env, (from, tag), xid, work),
            Message::Order(order) => self.order(env, &order),
            Message::Response { tag, answer } => self.answered(env, tag, answer),
            Message::Request { .. } | Message::Worked { .. } => {}
        }
    }

    fn answered(&mut self, env: &mut Env, tag: u64, answer: Response) {
        match answer {
            Response::Attached => self.attached(env, tag),
            Response::Ended(ended) => self.swept(env, tag, &ended),
            Response::Standing(standings) => self.on_standings(env, tag, &standings),
            Response::Reply(reply) if self.deliveries.contains_key(&tag) => {
                debug_assert!(!matches!(reply, Reply::Waiting(_)));
                self.deliveries.remove(&tag);
            }
            Response::Reply(reply) => self.request_answered(env, tag, reply),
            Response::Overloaded => self.overloaded(env, tag),
            // Ignore these responses. An unanswered request is resent by its timer.
            Response::Unknown | Response::Outcome(_) | Response::Stuck(_) | Response::Call(_) => {}
        }
    }

    fn start(&mut self, env: &mut Env) {
        if self.alive {
            return;
        }
        self.alive = true;
        self.process = env.new_process();
        env.note(Address::Agent(self.number), None, || "starts".to_owned());
        self.connect(env);
        let ms = env.random.between(5_000, 10_000);
        env.agent_later(ms, self.me(), AgentEvent::Sweep);
        let ms = env.random.between(1_000, 4_000);
        env.agent_later(ms, self.me(), AgentEvent::CheckPromises);
    }

    /// Crashes the agent, which closes its connections and rolls back its local transactions.
    pub(crate) fn die(&mut self, env: &mut Env) -> Option<Peer> {
        if !self.alive {
            return None;
        }
        let me = self.me();
        env.note(me.address, None, || "dies".to_owned());
        // A COMMIT that the agent sent before the crash may still reach the database.
        let sent: Vec<u64> = self
            .jobs
            .iter()
            .filter(|(_, j)| j.is_committing())
            .map(|(n, _)| *n)
            .collect();
        for job in sent {
            if env.random.chance(500) {
                self.commit_arrives(env, job);
            }
        }
        self.alive = false;
        self.incarnation += 1;
        self.connected = false;
        self.attach_tag = None;
        self.jobs.clear();
        self.deliveries.clear();
        self.running_orders.clear();
        self.kept_open.clear();
        self.read_only.clear();
        self.sweep = None;
        self.asked = None;
        for database in 0..env.databases.len() {
            let granted = env.databases[database].end_all(Some(self.number));
            env.wake(granted);
        }
        let ms = env.random.between(100, 6_000);
        env.agent_later(ms, self.me(), AgentEvent::Start);
        Some(me)
    }

    /// Fails the branches that are in phase one on a database that has stopped, since their local
    /// transactions are gone.
    pub(crate) fn database_stopped(&mut self, env: &mut Env, database: usize) {
        self.open_lost(database);
        let lost: Vec<u64> = self
            .jobs
            .iter()
            .filter(|(_, job)| job.work.database == database)
            .map(|(number, _)| *number)
            .collect();
        for job in lost {
            self.database_connection_lost(env, job);
        }
    }

    /// Sends a command to the coordinator, and resends it until it is acknowledged.
    fn deliver(&mut self, env: &mut Env, command: Command) {
        let tag = self.next_number();
        self.deliveries.insert(tag, command);
        self.deliver_again(env, tag);
        env.observe(&Observation::Memory {
            what: "deliveries of an agent",
            count: self.deliveries.len(),
            limit: MAX_DELIVERIES,
        });
    }

    fn deliver_again(&mut self, env: &mut Env, tag: u64) {
        let Some(command) = self.deliveries.get(&tag).cloned() else {
            return;
        };
        if self.connected {
            env.ask(self.me(), tag, Request::Command(command));
        }
        env.agent_later(1_500, self.me(), AgentEvent::Deliver(tag));
    }
}

/// An upper bound on the phase-one outcomes that an agent has sent and the coordinator has not
/// acknowledged, in a simulation of this size.
const MAX_DELIVERIES: usize = 500;

/// The branch number to print in the trace.
fn number(branch: BranchId) -> u32 {
    branch.0
}
