//! A rush of orders for a few rows, through the real turn queues.
//!
//! The database's locks, the row locks and the agents are models. For a while, rows are locked from
//! outside, owners stall, waits are canceled, clients are lost and the leader changes. Orders may fail
//! then. But soon after the last fault, none may: the queue must have formed again.

mod faults;
mod rows;

use accede_core::{
    Timestamp, Xid,
    turn_queues::{Id, LocalLocks, Notice, Queues, Request, Writer},
};

use self::rows::{Locker, Rows};
use crate::{oracle::Violation, random::Random, trace::Trace};

const TICK_MS: u64 = 5;
const REVIEW_MS: u64 = 50;
/// How long a statement is blocked before each report of that.
const REPORT_MS: u64 = 100;
const LOCK_WAIT_MS: u64 = 4_000;
const FAULTS_END_MS: u64 = 3_000;
/// How long after the end of the last fault orders may still fail.
const RECOVERY_MS: u64 = 3_000;
/// How long the rush goes on after that.
const CALM_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Idle,
    /// Waits for its turn.
    Queued,
    /// Waits for the row in the database.
    Locking,
    /// Has locked the row in the database, and waits for the row lock.
    Registering,
    /// Has committed locally, and is decided at this time.
    Working {
        until: u64,
    },
    /// Has rolled back, and its undo waits for the row in the database.
    Undoing,
}

/// A client, and its current order. It has a session of its own with the leader and with the database.
#[derive(Clone, Copy, Debug)]
struct Client {
    xid: Xid,
    row: usize,
    stage: Stage,
    /// When the stage began.
    since: u64,
    is_declined: bool,
}

struct Rush<'a> {
    random: Random,
    trace: &'a Trace,
    now: u64,
    queues: Queues,
    rows: Rows,
    clients: Vec<Client>,
    local_locks: LocalLocks,
    /// The database names the blockers of a session, as PostgreSQL does.
    names_blockers: bool,
    last_xid: u64,
    /// When the latest fault stops having an effect.
    disturbed_until: u64,
    calm_commits: u64,
    violation: Option<Violation>,
}

/// Runs the rush of one seed.
pub(crate) fn run(seed: u64, trace: &Trace) -> Option<Violation> {
    let mut random = Random::new(seed);
    let idle = Client {
        xid: Xid::new(1).expect("1 is an XID"),
        row: 0,
        stage: Stage::Idle,
        since: 0,
        is_declined: false,
    };
    let kinds = [LocalLocks::None, LocalLocks::Known, LocalLocks::Unknown];
    let rush = Rush {
        trace,
        now: 0,
        queues: Queues::default(),
        rows: Rows::new(random.between(1, 2) as usize),
        clients: vec![idle; random.between(8, 32) as usize],
        local_locks: *random.pick(&kinds).expect("there are three"),
        names_blockers: random.chance(500),
        random,
        last_xid: 1,
        disturbed_until: FAULTS_END_MS,
        calm_commits: 0,
        violation: None,
    };
    rush.run()
}

impl Rush<'_> {
    fn run(mut self) -> Option<Violation> {
        while self.violation.is_none() {
            self.now += TICK_MS;
            if self.now < FAULTS_END_MS {
                self.inject_fault();
            }
            self.rows.end_pauses(self.now);
            let is_open = self.now < self.disturbed_until + RECOVERY_MS + CALM_MS;
            for number in 0..self.clients.len() {
                if is_open || self.clients[number].stage != Stage::Idle {
                    self.step(number);
                }
            }
            if self.now.is_multiple_of(REVIEW_MS) {
                self.queues.review(&self.rows, Timestamp(self.now));
            }
            self.deliver_notices();
            if !is_open && self.clients.iter().all(|it| it.stage == Stage::Idle) {
                break;
            }
            if self.now > self.disturbed_until + RECOVERY_MS + CALM_MS + LOCK_WAIT_MS {
                self.violate("an order of the rush does not end".to_owned());
            }
        }
        if self.calm_commits == 0 {
            self.violate("no order has committed after the faults".to_owned());
        } else if !self.queues.is_empty() {
            self.violate("a turn has outlived the rush".to_owned());
        }
        self.violation
    }

    fn step(&mut self, number: usize) {
        let Client {
            xid, row, since, ..
        } = self.clients[number];
        let (locker, waited) = (Locker::Client(number), self.now - since);
        match self.clients[number].stage {
            Stage::Idle => self.begin(number),
            Stage::Queued => {}
            Stage::Locking if self.rows.lock(row, locker) => self.enter(number, Stage::Registering),
            Stage::Undoing if self.rows.lock(row, locker) => self.end(number, true),
            Stage::Locking | Stage::Registering if waited >= LOCK_WAIT_MS => {
                self.fail(number, "its lock wait has timed out");
            }
            Stage::Locking | Stage::Undoing if waited.is_multiple_of(REPORT_MS) => {
                let blockers = self.names_blockers.then(|| self.rows.blockers(row, locker));
                self.queues.note_blocked(xid, blockers, Timestamp(self.now));
            }
            Stage::Locking | Stage::Undoing => {}
            Stage::Registering => match self.rows.register(row, xid) {
                Ok(()) => {
                    self.rows.unlock(row, locker);
                    let until = self.now + self.random.between(10, 40);
                    self.enter(number, Stage::Working { until });
                }
                Err(owner) if self.rows.is_undoing(owner) => {
                    self.fail(number, "the row's owner is rolling back");
                }
                Err(_) => {}
            },
            Stage::Working { until } if self.now < until => {}
            Stage::Working { .. } if self.clients[number].is_declined => {
                self.rows.roll_back(xid);
                self.enter(number, Stage::Undoing);
            }
            Stage::Working { .. } => {
                self.calm_commits += u64::from(self.is_calm());
                self.end(number, false);
            }
        }
    }

    fn begin(&mut self, number: usize) {
        self.last_xid += 1;
        self.clients[number] = Client {
            xid: Xid::new(self.last_xid).expect("it is not 0"),
            row: self.random.below(self.rows.count() as u64) as usize,
            stage: Stage::Queued,
            since: self.now,
            is_declined: self.random.chance(100),
        };
        self.rows.begin(self.clients[number].xid);
        self.take_turn(number, LOCK_WAIT_MS);
    }

    fn ticket(&self, number: usize) -> Id {
        Id {
            session: number as u64,
            number: self.clients[number].xid.get(),
        }
    }

    fn take_turn(&mut self, number: usize, limit_ms: u64) {
        let Client { xid, row, .. } = self.clients[number];
        let request = Request {
            ticket: self.ticket(number),
            writer: Writer::Global(xid),
            row: Rows::name(row),
            table: "product".into(),
            limit_ms,
            local_locks: self.local_locks,
            database_session: self
                .names_blockers
                .then(|| Locker::Client(number).session()),
        };
        self.queues.take(request, &self.rows, Timestamp(self.now));
    }

    fn deliver_notices(&mut self) {
        for notice in std::mem::take(&mut self.queues.notices) {
            let (Notice::Proceed(ticket)
            | Notice::Ended { ticket, .. }
            | Notice::Deadlocked(ticket, _)) = notice;
            let number = ticket.session as usize;
            if self.ticket(number) != ticket || self.clients[number].stage != Stage::Queued {
                continue;
            }
            match notice {
                Notice::Proceed(_) => self.enter(number, Stage::Locking),
                _ => self.violate(format!(
                    "a wait without a cause for it has ended with {notice:?}"
                )),
            }
        }
    }

    fn enter(&mut self, number: usize, stage: Stage) {
        let client = &mut self.clients[number];
        (client.stage, client.since) = (stage, self.now);
    }

    fn end(&mut self, number: usize, is_rolled_back: bool) {
        let Client { xid, row, .. } = self.clients[number];
        self.rows.unlock(row, Locker::Client(number));
        self.rows.end(xid);
        self.enter(number, Stage::Idle);
        self.queues
            .end((xid, is_rolled_back), &self.rows, Timestamp(self.now));
    }

    fn fail(&mut self, number: usize, why: &str) {
        let xid = self.clients[number].xid;
        self.trace.line(self.now, "rush", Some(xid), || {
            format!("fails, because {why}")
        });
        if self.is_calm() {
            self.violate(format!(
                "order {xid} fails long after the last fault, because {why}"
            ));
        }
        self.end(number, true);
    }

    fn is_calm(&self) -> bool {
        self.now >= self.disturbed_until + RECOVERY_MS
    }

    fn violate(&mut self, what: String) {
        self.violation.get_or_insert(Violation {
            invariant: "queue_forms_again",
            at_ms: self.now,
            what,
        });
    }
}
