//! The simulated coordinator: the real state machine on the real segments and snapshots, driven as
//! in the daemon.
//!
//! Queued commands are appended to the log as one entry. Its responses and effects are sent once
//! the entry is durable and applied. A crash loses all in-memory state: the queue, the waiters, the
//! attached agents and the outstanding orders.

mod ahead;
mod calls;
mod deposed;
mod driver;
mod machine;
mod orders;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use accede_core::{
    Command, ProcessId, Reply, State, Timestamp, Waiter, WallTime, Whereabouts, Xid, calls::Calls,
};
use accede_log::{
    ClusterId, LogConfig,
    inline::InlineLog,
    sim::{Faults, SimFs},
};

pub(crate) use self::machine::Applied;
use self::{machine::Machine, orders::Orders};
use crate::{
    environment::Env,
    event_queue::Event,
    message::{Address, Outcome, Peer, Request, Response, ServedResource},
    oracle::Observation,
};

const ME: Address = Address::Coordinator;
/// The simulated wall clock time at the start of a run.
const WALL_AT_START: u64 = WallTime::XID_EPOCH.0 + 10_000_000;
/// The segment size. It is small, so that segments are rotated and recycled often.
const SEGMENT_BYTES: u64 = 16 * 1024;
/// The maximum number of commands per entry, chosen so that an entry fits in a segment.
const BATCH: usize = 40;
/// How often the coordinator retries orders that are unsent or unanswered.
const TICK_MS: u64 = 500;

/// The coordinator's timers and internal events.
#[derive(Debug)]
pub(crate) enum CoordinatorEvent {
    /// The coordinator's process starts.
    Start,
    /// The queued commands are appended as one entry.
    Batch,
    /// An entry is durable, so its responses and effects are sent.
    EntryOutput(Box<EntryOutput>),
    /// A deadline of the state machine may have passed.
    Timer,
    Tick,
}

/// The responses and effects to send once an entry is durable.
#[derive(Debug)]
pub(crate) struct EntryOutput {
    index: u64,
    applied: Applied,
    /// Whether the first reply is for a command that the coordinator itself issued, and so has no
    /// caller.
    own: bool,
    callers: Vec<Caller>,
    /// For each read-only request: its caller, correlation id, transaction and response.
    reads: Vec<(Peer, u64, Option<Xid>, Response)>,
}

/// A queued command and its sender.
#[derive(Clone, Debug)]
struct Caller {
    peer: Peer,
    tag: u64,
    command: Command,
    /// If this command registers a new resource for a connecting agent: all of the agent's
    /// resources, with which its connection is completed afterward.
    attach: Option<Vec<ServedResource>>,
}

impl Caller {
    /// A command of the leader's own.
    fn leader(command: Command) -> Self {
        let peer = Peer {
            address: ME,
            incarnation: 0,
            process: ProcessId(0),
            session: 0,
        };
        Self {
            peer,
            tag: 0,
            command,
            attach: None,
        }
    }
}

/// The ways in which the coordinator's process can end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// The process is killed, but its host stays up.
    Killed,
    /// The host loses power, so writes that were not fsynced are lost or torn.
    PowerLost,
    /// Another member takes over, and continues from the committed log.
    Deposed,
}

/// The coordinator's host, and its process while that is running.
pub(crate) struct Coordinator {
    disk: SimFs,
    incarnation: u32,
    /// Whether a disk fault has been injected.
    disk_fails: Cell<bool>,
    /// The error of the wall clock, in milliseconds.
    pub(crate) wall_offset: i64,
    process: Option<Process>,
    deposed: Vec<deposed::Deposed>,
}

/// The in-memory state of a running coordinator, which a crash loses.
struct Process {
    log: InlineLog<Machine>,
    /// A coordinator timestamp, and the simulated time to which it corresponds.
    clock: (Timestamp, u64),
    last_at: Timestamp,
    queue: VecDeque<Caller>,
    reads: Vec<(Peer, u64, Request)>,
    waiters: BTreeMap<Waiter, VecDeque<(Peer, u64)>>,
    orders: Orders,
    calls: Calls,
    /// The latest session number of each client.
    sessions: BTreeMap<ProcessId, u64>,
    /// What each opening frame that awaits its lease says about earlier begins, by client and tag.
    sent_through: BTreeMap<(ProcessId, u64), Option<Xid>>,
    /// The last XID that this process has handed out.
    last_xid: Option<Xid>,
    is_leader: bool,
    batch_planned: bool,
    /// Whether an entry is being written to disk.
    writing: bool,
    expire_due: bool,
    armed: Option<u64>,
}

impl Coordinator {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            disk: SimFs::new(seed),
            incarnation: 0,
            disk_fails: Cell::new(false),
            wall_offset: 0,
            process: None,
            deposed: Vec::new(),
        }
    }

    pub(crate) fn incarnation(&self) -> u32 {
        self.incarnation
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.is_leader)
    }

    /// Describes the coordinator's unfinished work, if any.
    pub(crate) fn unfinished(&self) -> Option<&'static str> {
        match &self.process {
            None => Some("the coordinator is down"),
            Some(p) if !p.is_leader => Some("the coordinator is not the leader"),
            Some(p) if !p.waiters.is_empty() => Some("callers are waiting for a response"),
            Some(p) if p.orders.open() > 0 => Some("orders are outstanding"),
            Some(_) => None,
        }
    }

    pub(crate) fn handle(&mut self, env: &mut Env, incarnation: u32, event: CoordinatorEvent) {
        if incarnation != self.incarnation {
            return;
        }
        match event {
            CoordinatorEvent::Start => self.start(env),
            CoordinatorEvent::Batch => self.batch(env),
            CoordinatorEvent::EntryOutput(entry) => self.send_results(env, *entry),
            CoordinatorEvent::Timer => self.timer(env),
            CoordinatorEvent::Tick => self.tick(env),
        }
    }

    fn config(&self, env: &Env) -> LogConfig {
        let mut config = LogConfig::new("/data");
        config.cluster_id = Some(ClusterId(0x00ac_cede));
        config.segment_bytes = SEGMENT_BYTES;
        config.snapshot_every.entries = env.plan.entries_per_snapshot;
        config.cache_bytes = 4096;
        config.fs = Arc::new(self.disk.clone());
        config
    }

    fn start(&mut self, env: &mut Env) {
        if self.process.is_some() {
            return;
        }
        match InlineLog::open(&self.config(env), Machine::default()) {
            Ok(log) => self.recovered(env, log),
            // An injected disk fault struck during startup.
            Err(error) if self.disk_fails.get() => {
                env.note(ME, None, || format!("fails to start: {error}"));
                self.die(env, CrashKind::PowerLost);
            }
            Err(error) => {
                let what = format!("it failed to start: {error}");
                env.oracle.broken(env.now, "recovers", what);
            }
        }
    }

    fn recovered(&mut self, env: &mut Env, mut log: InlineLog<Machine>) {
        let known = env.oracle.facts.last_index;
        let found = log.entries(known + 1).unwrap_or_default();
        // The coordinator crashed before it confirmed these log entries as durable, but they
        // survived, so the test oracle must apply them too.
        for (index, bytes) in &found {
            env.oracle.entry(env.now, *index, bytes);
        }
        let last_index = log.found_through().unwrap_or(0);
        let state = &log.machine().state;
        env.note(ME, None, || {
            format!(
                "starts; the log ends at entry {last_index}, with {} entries not known to be \
                 durable before",
                found.len()
            )
        });
        env.observe(&Observation::Recovered { state, last_index });
        let now = state.now();
        self.process = Some(Process {
            log,
            clock: (now, env.now),
            last_at: now,
            queue: VecDeque::new(),
            reads: Vec::new(),
            waiters: BTreeMap::new(),
            orders: Orders::default(),
            calls: Calls::default(),
            sessions: BTreeMap::new(),
            sent_through: BTreeMap::new(),
            last_xid: None,
            is_leader: false,
            batch_planned: false,
            writing: false,
            expire_due: false,
            armed: None,
        });
        self.become_leader(env);
        env.later(
            TICK_MS,
            Event::Coordinator(self.incarnation, CoordinatorEvent::Tick),
        );
    }

    /// Crashes the coordinator's process and schedules its restart.
    pub(crate) fn die(&mut self, env: &mut Env, crash_kind: CrashKind) {
        env.faults += 1;
        env.note(ME, None, || format!("crashes: {crash_kind:?}"));
        self.process = None;
        self.disk = match crash_kind {
            CrashKind::Killed | CrashKind::Deposed => self.disk.kill(),
            CrashKind::PowerLost => self.disk.crash(),
        };
        self.disk_fails.set(false);
        self.incarnation += 1;
        let down_ms = if env.random.chance(150) {
            env.random.between(3_000, 20_000)
        } else {
            env.random.between(20, 2_000)
        };
        env.later(
            down_ms,
            Event::Coordinator(self.incarnation, CoordinatorEvent::Start),
        );
    }

    /// Injects disk faults from now on.
    fn set_faults(&self, faults: Faults) {
        self.disk.set_faults(faults);
        self.disk_fails.set(true);
    }

    /// Cuts the power after this many more disk operations.
    pub(crate) fn power_off_after(&self, operations: u64) {
        let power_off_at = Some(self.disk.operations() + operations);
        self.set_faults(Faults {
            power_off_at,
            ..Faults::default()
        });
    }

    /// Makes the next fsync fail.
    pub(crate) fn fail_next_sync(&self) {
        let fail_sync = Some(self.disk.syncs());
        self.set_faults(Faults {
            fail_sync,
            ..Faults::default()
        });
    }

    /// Stops injecting disk faults.
    pub(crate) fn heal_disk(&self) {
        self.disk.set_faults(Faults::default());
    }

    /// Handles a request from the network.
    pub(crate) fn receive(&mut self, env: &mut Env, from: Peer, tag: u64, ask: Request) {
        if self.is_with_deposed(from) {
            return self.receive_deposed(env, from, tag, ask);
        }
        let Some(process) = self.process.as_mut().filter(|process| process.is_leader) else {
            return;
        };
        let state = &process.log.machine().state;
        let is_current = process.sessions.get(&from.process) == Some(&from.session);
        if (is_current || !matches!(ask, Request::Command(_)))
            && let Some(rollback) =
                calls::serve(env, (&mut process.calls, state), (from, tag), &ask)
        {
            return self.queue(env, Caller::leader(rollback));
        }
        match ask {
            Request::StartCall(_) | Request::ReleaseCall(_) => {}
            Request::Open(command, sent_through) => {
                process
                    .sent_through
                    .insert((from.process, tag), sent_through);
                let session = process.sessions.entry(from.process).or_default();
                *session = from.session.max(*session);
                self.queue(
                    env,
                    Caller {
                        peer: from,
                        tag,
                        command,
                        attach: None,
                    },
                );
            }
            Request::Command(command) => {
                if matches!(command, Command::Blocked(c) if !state.holds_up(c.xid)) {
                    // An agent reports a blocked transaction for which no request waits, so logging
                    // the report would change nothing.
                    return;
                }
                let begin = matches!(command, Command::Begin(_) | Command::BeginUnderLock(_));
                if begin && !is_current {
                    // Drop a begin request that the client sent on an earlier connection.
                    return;
                }
                let new_work = begin
                    || matches!(
                        command,
                        Command::RegisterBranch(_)
                            | Command::HoldBranch(_)
                            | Command::AddAction(_)
                            | Command::CheckLocks(_)
                            | Command::StartSaga(_)
                            | Command::Publish(_)
                            | Command::PrepareMessage(_)
                    );
                if new_work && process.queue.len() >= env.plan.queue_limit {
                    env.answer(from, tag, Response::Overloaded);
                    return;
                }
                self.queue(
                    env,
                    Caller {
                        peer: from,
                        tag,
                        command,
                        attach: None,
                    },
                );
            }
            Request::Attach(resources) => self.attach(env, from, tag, resources),
            Request::InProgress(xid, branch) => {
                process
                    .orders
                    .in_progress(from.process, (xid, branch), env.now);
            }
            read @ (Request::Ended(_)
            | Request::Standing(_)
            | Request::Outcome(_)
            | Request::Stuck) => {
                process.reads.push((from, tag, read));
                self.schedule_batch(env);
            }
        }
    }

    fn queue(&mut self, env: &mut Env, caller: Caller) {
        if let Some(process) = &mut self.process {
            process.queue.push_back(caller);
            self.schedule_batch(env);
        }
    }

    fn schedule_batch(&mut self, env: &mut Env) {
        let Some(process) = &mut self.process else {
            return;
        };
        if process.is_leader && !process.batch_planned && !process.writing {
            process.batch_planned = true;
            // Wait briefly, so that other commands can join the batch.
            let ms = env.random.below(3);
            env.later(
                ms,
                Event::Coordinator(self.incarnation, CoordinatorEvent::Batch),
            );
        }
    }

    /// Detaches a peer whose connection broke, and reassigns its orders.
    pub(crate) fn detach(&mut self, env: &mut Env, peer: Peer) {
        if let Some(process) = &mut self.process {
            process.orders.detach(peer);
            send_orders(&mut process.orders, env);
        }
    }

    /// Detaches an agent after a message could not be delivered to this incarnation of it.
    pub(crate) fn not_delivered(&mut self, env: &mut Env, address: Address, incarnation: u32) {
        if let Some(process) = &mut self.process {
            process.orders.detach_incarnation(address, incarnation);
            send_orders(&mut process.orders, env);
        }
    }

    /// Accepts an agent's connection and sends the agent its pending orders. Any of its resources
    /// that the coordinator does not know yet are first registered in the log.
    fn attach(&mut self, env: &mut Env, peer: Peer, tag: u64, resources: Vec<ServedResource>) {
        let Some(process) = &mut self.process else {
            return;
        };
        let state = &process.log.machine().state;
        let bound = |(resource, database): &&ServedResource| match database {
            Some(database) => {
                let mut known = state.resources();
                known.any(|(name, id)| (name, id) == (resource, database))
            }
            None => state.is_action(resource),
        };
        if let Some((resource, database)) = resources.iter().find(|r| !bound(r)).cloned() {
            let command = match database {
                Some(database) => {
                    Command::BindResource(accede_core::BindResource { resource, database })
                }
                None => Command::NameAction(accede_core::NameAction { action: resource }),
            };
            self.queue(
                env,
                Caller {
                    peer,
                    tag,
                    command,
                    attach: Some(resources),
                },
            );
            return;
        }
        env.answer(peer, tag, Response::Attached);
        let names = resources.into_iter().map(|(name, _)| name).collect();
        if process.orders.attach(peer, names) {
            env.note(ME, None, || format!("{} is attached", peer.address));
        }
        send_orders(&mut process.orders, env);
    }
}

fn send_orders(orders: &mut Orders, env: &mut Env) {
    for (peer, order) in orders.send(env.now) {
        env.note(ME, Some(order.xid), || {
            format!(
                "orders {} to {:?} branch {}, attempt {}, epoch {}",
                peer.address, order.action, order.branch.0, order.attempt.0, order.epoch.0
            )
        });
        let message = crate::message::Message::Order(order);
        env.send(ME, peer.address, Some(peer.incarnation), message);
    }
}

/// Answers a read-only request from the state.
fn read(state: &State, ask: &Request) -> Response {
    match ask {
        Request::Ended(xids) => {
            let ended = |xid: &&Xid| match state.transaction(**xid) {
                Some(transaction) => transaction.status().has_ended(),
                None => state.whereabouts(**xid) == Whereabouts::Forgotten,
            };
            Response::Ended(xids.iter().filter(ended).copied().collect())
        }
        Request::Standing(xids) => {
            Response::Standing(xids.iter().map(|xid| state.standing(*xid)).collect())
        }
        Request::Outcome(xid) => Response::Outcome(match state.transaction(*xid) {
            Some(transaction) => transaction
                .decision()
                .map_or(Outcome::Active, Outcome::Decided),
            None if state.whereabouts(*xid) == Whereabouts::Forgotten => Outcome::Forgotten,
            None => Outcome::NotBegun,
        }),
        _ => {
            let stuck = state
                .transactions_after(None)
                .filter(|t| matches!(t.status(), accede_core::Status::Stuck(_)));
            Response::Stuck(stuck.map(accede_core::Transaction::xid).collect())
        }
    }
}

/// Whether this reply is the caller's last, rather than a notice to wait.
fn is_final(reply: &Reply) -> bool {
    !matches!(reply, Reply::Waiting(_))
}
