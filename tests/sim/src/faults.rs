//! Defines the faults, their rates, and when they stop.

use crate::{message::Address, random::Random};

/// A fault that is injected at a scheduled time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// The coordinator's process is killed; the machine stays up.
    Kill,
    /// The coordinator's machine loses power: what was not fsynced is lost or torn.
    PowerLoss,
    /// The power fails after this many more disk operations.
    PowerLossAtOperation(u64),
    /// The next fsync fails.
    SyncError,
    /// The coordinator loses its leadership and wins it back.
    Reelection,
    /// Another member takes over, and the old leader notices this many milliseconds later.
    Deposed(u64),
    /// The coordinator's wall clock jumps by this many milliseconds.
    ClockJump(i64),
    /// This process is partitioned from the coordinator.
    Cut(Address),
    /// The partition between this process and the coordinator heals.
    Heal(Address),
    /// A connection to the coordinator breaks.
    Reset(Address),
    /// An agent dies and is started again.
    KillAgent(usize),
    /// A client crashes with its transactions open, and restarts.
    KillClient(usize),
    /// A database stops.
    DatabaseDown(usize),
    /// A database starts.
    DatabaseUp(usize),
    /// Fault injection stops for the rest of the run.
    Calm,
}

/// Fault rates, per thousand, chosen at random for each seed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rates {
    /// The rate at which messages are lost, per thousand.
    pub(crate) drop: u64,
    /// The rate at which messages arrive twice, per thousand.
    pub(crate) repeat: u64,
    /// The rate at which messages are delayed by seconds, and so reordered, per thousand.
    pub(crate) slow: u64,
    /// The rate at which phase-two orders fail and must be retried, per thousand.
    pub(crate) failed_order: u64,
    /// The rate at which agents report a phase-two order as stuck, per thousand.
    pub(crate) stuck_order: u64,
    /// The rate at which phase-two orders and local commits take seconds, per thousand.
    pub(crate) slow_agent: u64,
    /// The rate at which the response to a local commit is lost, per thousand.
    pub(crate) lost_commit_answer: u64,
    /// The rate at which the coordinator crashes between two responses of one log entry, per
    /// thousand.
    pub(crate) crash_between_answers: u64,
}

impl Rates {
    fn draw(random: &mut Random) -> Self {
        let mut rate = |most: u64| {
            if random.chance(600) {
                random.below(most)
            } else {
                0
            }
        };
        Self {
            drop: rate(60),
            repeat: rate(120),
            slow: rate(60),
            failed_order: rate(300),
            stuck_order: rate(60),
            slow_agent: rate(80),
            lost_commit_answer: rate(60),
            crash_between_answers: rate(8),
        }
    }
}

/// The randomly chosen parameters of one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) rates: Rates,
    /// The scheduled faults, each with its time.
    pub(crate) faults: Vec<(u64, Fault)>,
    /// When faults stop, in milliseconds.
    pub(crate) calm_at: u64,
    pub(crate) clients: usize,
    pub(crate) agents: usize,
    pub(crate) databases: usize,
    pub(crate) rows: usize,
    /// Whether the run has high lock contention. Most branches then request their row locks before
    /// their local locks, on several of very few rows. This creates long queues of requests whose
    /// transactions already hold locks.
    pub(crate) crowded: bool,
    pub(crate) transactions_per_client: u64,
    /// The number of messages to publish per key, which is zero in some runs.
    pub(crate) messages_per_key: u64,
    pub(crate) entries_per_snapshot: u64,
    /// The duration of an fsync, in milliseconds.
    pub(crate) flush_ms: u64,
    /// The queue length at which the coordinator refuses new work.
    pub(crate) queue_limit: usize,
    /// Whether the run continues until the coordinator has forgotten every ended transaction.
    pub(crate) until_forgotten: bool,
}

/// One in this many runs has no faults.
pub(crate) const FAULT_FREE_ONE_IN: u64 = 25;

impl Plan {
    pub(crate) fn draw(random: &mut Random) -> Self {
        let harmless = random.below(FAULT_FREE_ONE_IN) == 0;
        let crowded = random.chance(300);
        let mut plan = Self {
            rates: if harmless {
                Rates::default()
            } else {
                Rates::draw(random)
            },
            faults: Vec::new(),
            calm_at: random.between(15_000, 45_000),
            clients: random.between(2, 4) as usize,
            agents: random.between(2, 4) as usize,
            databases: if crowded {
                1
            } else {
                random.between(2, 3) as usize
            },
            rows: random.between(3, if crowded { 4 } else { 9 }) as usize,
            crowded,
            transactions_per_client: random.between(10, 60),
            messages_per_key: random.below(3) * random.between(1, 15),
            entries_per_snapshot: match random.below(3) {
                // Snapshot rarely, so that the log grows to several segments.
                0 => random.between(150, 800),
                _ => random.between(8, 150),
            },
            flush_ms: random.between(0, 4),
            queue_limit: if random.chance(200) {
                random.between(6, 20) as usize
            } else {
                1000
            },
            until_forgotten: random.chance(150),
        };
        if !harmless {
            plan.draw_faults(random);
        }
        plan
    }

    fn draw_faults(&mut self, random: &mut Random) {
        for _ in 0..random.between(3, 16) {
            let at = random.below(self.calm_at);
            let fault = self.draw_fault(random);
            self.faults.push((at, fault));
            let lasts = random.between(300, 12_000);
            match fault {
                Fault::Cut(address) => self.faults.push((at + lasts, Fault::Heal(address))),
                Fault::DatabaseDown(number) => {
                    self.faults.push((at + lasts, Fault::DatabaseUp(number)));
                }
                _ => {}
            }
        }
    }

    fn draw_fault(&self, random: &mut Random) -> Fault {
        let agent = random.below(self.agents as u64) as usize;
        let client = random.below(self.clients as u64) as usize;
        let database = random.below(self.databases as u64) as usize;
        let either = if random.chance(500) {
            Address::Agent(agent)
        } else {
            Address::Client(client)
        };
        match random.below(27) {
            0 | 1 => Fault::Kill,
            2 | 3 => Fault::PowerLoss,
            4..=7 => Fault::PowerLossAtOperation(random.below(24)),
            8 => Fault::SyncError,
            9 | 10 => Fault::Reelection,
            11 | 12 => Fault::ClockJump(random.below(240_000) as i64 - 120_000),
            13 | 14 => Fault::Cut(either),
            15..=17 => Fault::Reset(either),
            18..=20 => Fault::KillAgent(agent),
            21 => Fault::KillClient(client),
            22..=24 => Fault::Deposed(random.between(100, 20_000)),
            _ => Fault::DatabaseDown(database),
        }
    }
}
