//! The simulated coordinator: the real state machine on the real segments and snapshots, driven as
//! in the daemon.
//!
//! Queued commands are appended to the log as one entry. Its responses and effects are sent once
//! the entry is durable and applied. A crash loses all in-memory state: the queue, the waiters, the
//! attached agents and the outstanding orders.

mod deposed;
mod driver;
mod machine;
mod orders;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use accede_core::{
    Command, ProcessId, Reply, State, Timestamp, Waiter, WallTime, Whereabouts, Xid,
};
use accede_log::{
    ClusterId, LogConfig,
    inline::InlineLog,
    sim::{Faults, SimFs},
};

pub(crate) use self::machine::Applied;
use self::{machine::Machine, orders::Orders};
use crate::{
    agenda::Event,
    message::{Address, Answer, Ask, Outcome, Peer, Shown},
    oracle::News,
    outside::Outside,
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
    Out(Box<Out>),
    /// A deadline of the state machine may have passed.
    Timer,
    Tick,
}

/// The responses and effects to send once an entry is durable.
#[derive(Debug)]
pub(crate) struct Out {
    index: u64,
    applied: Applied,
    /// Whether the first reply is for a command that the driver itself issued.
    own: bool,
    callers: Vec<Caller>,
    /// Each read's caller, tag, transaction and response.
    reads: Vec<(Peer, u64, Option<Xid>, Answer)>,
}

/// A queued command and its sender.
#[derive(Clone, Debug)]
struct Caller {
    peer: Peer,
    tag: u64,
    command: Command,
    /// The resources with which the agent attaches once this command has bound one of them.
    attach: Option<Vec<Shown>>,
}

/// The ways in which the coordinator's process can end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Death {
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
    life: u32,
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
    reads: Vec<(Peer, u64, Ask)>,
    waiters: BTreeMap<Waiter, VecDeque<(Peer, u64)>>,
    orders: Orders,
    /// The latest session number of each client.
    sessions: BTreeMap<ProcessId, u64>,
    in_office: bool,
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
            life: 0,
            disk_fails: Cell::new(false),
            wall_offset: 0,
            process: None,
            deposed: Vec::new(),
        }
    }

    pub(crate) fn life(&self) -> u32 {
        self.life
    }

    pub(crate) fn is_up(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.in_office)
    }

    /// Describes the coordinator's unfinished work, if any.
    pub(crate) fn unfinished(&self) -> Option<&'static str> {
        match &self.process {
            None => Some("the coordinator is down"),
            Some(p) if !p.in_office => Some("the coordinator is not the leader"),
            Some(p) if !p.waiters.is_empty() => Some("callers are waiting for a response"),
            Some(p) if p.orders.open() > 0 => Some("orders are outstanding"),
            Some(_) => None,
        }
    }

    pub(crate) fn handle(&mut self, out: &mut Outside, life: u32, event: CoordinatorEvent) {
        if life != self.life {
            return;
        }
        match event {
            CoordinatorEvent::Start => self.start(out),
            CoordinatorEvent::Batch => self.batch(out),
            CoordinatorEvent::Out(entry) => self.out(out, *entry),
            CoordinatorEvent::Timer => self.timer(out),
            CoordinatorEvent::Tick => self.tick(out),
        }
    }

    fn config(&self, out: &Outside) -> LogConfig {
        let mut config = LogConfig::new("/data");
        config.cluster_id = Some(ClusterId(0x00ac_cede));
        config.segment_bytes = SEGMENT_BYTES;
        config.snapshot_every.entries = out.plan.entries_per_snapshot;
        config.cache_bytes = 4096;
        config.fs = Arc::new(self.disk.clone());
        config
    }

    fn start(&mut self, out: &mut Outside) {
        if self.process.is_some() {
            return;
        }
        match InlineLog::open(&self.config(out), Machine::default()) {
            Ok(log) => self.recovered(out, log),
            // An injected disk fault struck during startup.
            Err(error) if self.disk_fails.get() => {
                out.note(ME, None, || format!("fails to start: {error}"));
                self.die(out, Death::PowerLost);
            }
            Err(error) => {
                let what = format!("it failed to start: {error}");
                out.oracle.broken(out.now, "recovers", what);
            }
        }
    }

    fn recovered(&mut self, out: &mut Outside, mut log: InlineLog<Machine>) {
        let known = out.oracle.facts.last_index;
        let found = log.entries(known + 1).unwrap_or_default();
        // These entries were not known to be durable, but they survived the crash.
        for (index, bytes) in &found {
            out.oracle.entry(out.now, *index, bytes);
        }
        let last_index = log.found_through().unwrap_or(0);
        let state = &log.machine().state;
        out.note(ME, None, || {
            format!(
                "starts; the log ends at entry {last_index}, with {} entries not known to be \
                 durable before",
                found.len()
            )
        });
        out.tell(&News::Recovered { state, last_index });
        let now = state.now();
        self.process = Some(Process {
            log,
            clock: (now, out.now),
            last_at: now,
            queue: VecDeque::new(),
            reads: Vec::new(),
            waiters: BTreeMap::new(),
            orders: Orders::default(),
            sessions: BTreeMap::new(),
            in_office: false,
            batch_planned: false,
            writing: false,
            expire_due: false,
            armed: None,
        });
        self.take_office(out);
        out.later(
            TICK_MS,
            Event::Coordinator(self.life, CoordinatorEvent::Tick),
        );
    }

    /// Crashes the coordinator's process and schedules its restart.
    pub(crate) fn die(&mut self, out: &mut Outside, death: Death) {
        out.faults += 1;
        out.note(ME, None, || format!("crashes: {death:?}"));
        self.process = None;
        self.disk = match death {
            Death::Killed | Death::Deposed => self.disk.kill(),
            Death::PowerLost => self.disk.crash(),
        };
        self.disk_fails.set(false);
        self.life += 1;
        let down_ms = if out.random.chance(150) {
            out.random.between(3_000, 20_000)
        } else {
            out.random.between(20, 2_000)
        };
        out.later(
            down_ms,
            Event::Coordinator(self.life, CoordinatorEvent::Start),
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
    pub(crate) fn receive(&mut self, out: &mut Outside, from: Peer, tag: u64, ask: Ask) {
        if self.is_with_deposed(from) {
            return self.receive_deposed(out, from, tag, ask);
        }
        let Some(process) = self.process.as_mut().filter(|process| process.in_office) else {
            return;
        };
        match ask {
            Ask::Open(command) => {
                let session = process.sessions.entry(from.process).or_default();
                *session = from.session.max(*session);
                self.queue(
                    out,
                    Caller {
                        peer: from,
                        tag,
                        command,
                        attach: None,
                    },
                );
            }
            Ask::Command(command) => {
                let state = &process.log.machine().state;
                if matches!(command, Command::Blocked(c) if !state.holds_up(c.xid)) {
                    // No request waits for this transaction, so an entry would change nothing.
                    return;
                }
                let begin = matches!(command, Command::Begin(_) | Command::BeginUnderLock(_));
                if begin && process.sessions.get(&from.process) != Some(&from.session) {
                    // Drop a begin that was sent on an earlier connection.
                    return;
                }
                let new_work = begin
                    || matches!(
                        command,
                        Command::RegisterBranch(_)
                            | Command::CheckLocks(_)
                            | Command::StartSaga(_)
                            | Command::Publish(_)
                            | Command::PrepareMessage(_)
                    );
                if new_work && process.queue.len() >= out.plan.queue_limit {
                    out.answer(from, tag, Answer::Overloaded);
                    return;
                }
                self.queue(
                    out,
                    Caller {
                        peer: from,
                        tag,
                        command,
                        attach: None,
                    },
                );
            }
            Ask::Attach(resources) => self.attach(out, from, tag, resources),
            Ask::InProgress(xid, branch) => {
                process
                    .orders
                    .in_progress(from.process, (xid, branch), out.now);
            }
            read @ (Ask::Ended(_) | Ask::Standing(_) | Ask::Outcome(_) | Ask::Stuck) => {
                process.reads.push((from, tag, read));
                self.plan_batch(out);
            }
        }
    }

    fn queue(&mut self, out: &mut Outside, caller: Caller) {
        if let Some(process) = &mut self.process {
            process.queue.push_back(caller);
            self.plan_batch(out);
        }
    }

    fn plan_batch(&mut self, out: &mut Outside) {
        let Some(process) = &mut self.process else {
            return;
        };
        if process.in_office && !process.batch_planned && !process.writing {
            process.batch_planned = true;
            // Wait briefly, so that other commands can join the batch.
            let ms = out.random.below(3);
            out.later(ms, Event::Coordinator(self.life, CoordinatorEvent::Batch));
        }
    }

    /// Detaches a peer whose connection broke, and reassigns its orders.
    pub(crate) fn detach(&mut self, out: &mut Outside, peer: Peer) {
        if let Some(process) = &mut self.process {
            process.orders.detach(peer);
            send_orders(&mut process.orders, out);
        }
    }

    /// Detaches an agent after a message could not be delivered to this incarnation of it.
    pub(crate) fn not_delivered(&mut self, out: &mut Outside, address: Address, life: u32) {
        if let Some(process) = &mut self.process {
            process.orders.detach_life(address, life);
            send_orders(&mut process.orders, out);
        }
    }

    /// Binds any of the agent's resources that are new, then attaches it and sends its pending
    /// orders.
    fn attach(&mut self, out: &mut Outside, peer: Peer, tag: u64, resources: Vec<Shown>) {
        let Some(process) = &mut self.process else {
            return;
        };
        let state = &process.log.machine().state;
        let bound = |(resource, database): &&Shown| match database {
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
                out,
                Caller {
                    peer,
                    tag,
                    command,
                    attach: Some(resources),
                },
            );
            return;
        }
        out.answer(peer, tag, Answer::Attached);
        let names = resources.into_iter().map(|(name, _)| name).collect();
        if process.orders.attach(peer, names) {
            out.note(ME, None, || format!("{} is attached", peer.address));
        }
        send_orders(&mut process.orders, out);
    }
}

fn send_orders(orders: &mut Orders, out: &mut Outside) {
    for (peer, order) in orders.send(out.now) {
        out.note(ME, Some(order.xid), || {
            format!(
                "orders {} to {:?} branch {}, attempt {}, epoch {}",
                peer.address, order.action, order.branch.0, order.attempt.0, order.epoch.0
            )
        });
        let message = crate::message::Message::Order(order);
        out.send(ME, peer.address, Some(peer.life), message);
    }
}

/// Answers a read-only request from the state.
fn read(state: &State, ask: &Ask) -> Answer {
    match ask {
        Ask::Ended(xids) => {
            let ended = |xid: &&Xid| match state.transaction(**xid) {
                Some(transaction) => transaction.status().has_ended(),
                None => state.whereabouts(**xid) == Whereabouts::Forgotten,
            };
            Answer::Ended(xids.iter().filter(ended).copied().collect())
        }
        Ask::Standing(xids) => {
            Answer::Standing(xids.iter().map(|xid| state.standing(*xid)).collect())
        }
        Ask::Outcome(xid) => Answer::Outcome(match state.transaction(*xid) {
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
            Answer::Stuck(stuck.map(accede_core::Transaction::xid).collect())
        }
    }
}

/// Whether this reply is the caller's last, rather than a notice to wait.
fn is_final(reply: &Reply) -> bool {
    !matches!(reply, Reply::Waiting(_))
}
