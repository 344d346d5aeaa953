//! Tests that no XID or fencing token is issued twice after log entries were lost.

use super::{messages::SHOP, *};
use crate::limits::{LEASE_RANGE_MS, LEASE_TTL_MS, MIN_LEASE_RANGE_MS, PAUSE_AFTER_LOSS_MS};

const HOUR_MS: u64 = 3_600_000;
const RENEW_AFTER_MS: u64 = LEASE_TTL_MS as u64 / 3;

/// A coordinator, and a record of everything that it has issued across restores. Each method
/// asserts that the range, XID or token that it obtains is new.
struct History {
    state: State,
    at: Timestamp,
    clock_ms: u64,
    last_process: u64,
    /// The processes that keep renewing their leases, even after log entries were lost.
    services: Vec<ProcessId>,
    /// For each worker id, the first XID timestamp that no lease or message has used.
    unused_from: BTreeMap<WorkerId, u64>,
    /// A copy of `unused_from`, each worker id's first unused XID timestamp, from when log entries
    /// were last lost.
    lost_below: BTreeMap<WorkerId, u64>,
    last_token: u64,
}

impl History {
    fn at_level(level: u32) -> Self {
        let mut history = Self {
            state: State::new(),
            at: Timestamp(0),
            clock_ms: 1_000 * HOUR_MS,
            last_process: 0,
            services: Vec::new(),
            unused_from: BTreeMap::new(),
            lost_below: BTreeMap::new(),
            last_token: 0,
        };
        history.apply(Command::RaiseLevel(level));
        history
    }

    fn wall(&self) -> WallTime {
        WallTime(WallTime::XID_EPOCH.0 + self.clock_ms)
    }

    fn apply(&mut self, command: Command) -> Reply {
        let entry = Entry {
            index: 1,
            at: self.at,
            wall: self.wall(),
            command,
        };
        self.state.apply(entry, &mut Effects::new())
    }

    fn lease_by(&mut self, process: ProcessId, command: Command) -> Lease {
        let earlier = if self.state.has_lease(process) {
            &self.lost_below
        } else {
            &self.unused_from
        }
        .clone();
        let reply = self.apply(command);
        let Reply::Leased(lease) = reply else {
            panic!("expected a lease, got {reply:?}");
        };
        let unused_from = earlier.get(&lease.worker).copied().unwrap_or(0);
        assert!(lease.floor_ms >= unused_from, "{lease:?}, {unused_from}");
        assert!(lease.ceiling_ms >= lease.floor_ms + MIN_LEASE_RANGE_MS);
        self.unused_from.insert(lease.worker, lease.ceiling_ms);
        lease
    }

    fn lease(&mut self, process: ProcessId) -> Lease {
        let command = Command::LeaseWorker(LeaseWorker {
            process,
            name: "front".into(),
            worker: None,
        });
        self.lease_by(process, command)
    }

    fn new_process(&mut self) -> ProcessId {
        self.last_process += 1;
        ProcessId(self.last_process)
    }

    fn begin(&mut self, process: ProcessId, lease: &Lease) -> Xid {
        let first = Xid::first_at(lease.floor_ms, lease.worker);
        let xid = first.max(lease.begun_through.and_then(Xid::following));
        let xid = xid.expect("the range is not used up");
        let begin = Command::Begin(Begin {
            process,
            xid,
            name: "job".into(),
            timeout_ms: limits::MAX_TIMEOUT_MS,
            parent: None,
        });
        assert_eq!(self.apply(begin), Reply::Ok);
        xid
    }

    /// Simulates `accede lock run`: leases a worker id, takes a named lock, and releases both.
    fn run_job(&mut self) {
        let process = self.new_process();
        let lease = self.lease(process);
        let xid = self.begin(process, &lease);
        let reply = self.apply(Command::TakeLock(TakeLock {
            xid,
            sharing: Sharing::Exclusive,
            wait_ms: 0,
            term_ms: 0,
        }));
        let Reply::LockHeld { token } = reply else {
            panic!("expected the lock, got {reply:?}");
        };
        assert!(token > self.last_token, "{token}, {}", self.last_token);
        self.last_token = token;
        self.apply(Command::Commit(Commit { xid }));
        let worker = lease.worker;
        self.apply(Command::EndLease(EndLease { process, worker }));
    }

    fn lease_for_ids(&mut self) {
        let process = self.new_process();
        self.lease_by(process, Command::LeaseForIds(process));
    }

    /// Starts a process that keeps renewing its lease. Returns its first transaction, which stays
    /// open.
    fn start_service(&mut self) -> Xid {
        let process = self.new_process();
        self.services.push(process);
        let lease = self.lease(process);
        self.begin(process, &lease)
    }

    fn send_message(&mut self) {
        let (topic, name): (Arc<str>, Resource) = (SHOP.into(), "ship".into());
        let action = name.clone();
        self.apply(Command::NameAction(NameAction { action }));
        let subscribe = Command::Subscribe(Subscribe { topic, name });
        assert_eq!(self.apply(subscribe), Reply::Ok);
        let reply = self.apply(Command::PrepareMessage(PrepareMessage {
            topic: SHOP.into(),
            payload: Payload::default(),
            ask_after_ms: 8_000,
        }));
        let Reply::MessagePrepared(xid) = reply else {
            panic!("expected a half message, got {reply:?}");
        };
        let lost_below = self.lost_below.get(&xid.worker()).copied();
        assert!(Some(xid.time_ms()) >= lost_below, "{xid}, {lost_below:?}");
        self.unused_from.insert(xid.worker(), xid.time_ms() + 1);
    }

    fn pass(&mut self, ms: u64) {
        self.at = self.at.plus(ms);
        self.clock_ms += ms;
        for process in self.services.clone() {
            self.lease(process);
        }
        while self.apply(Command::Expire) == Reply::MoreIsDue {}
    }

    fn work(&mut self) {
        for _ in 0..5 {
            self.pass(0);
            self.run_job();
            self.run_job();
            self.lease_for_ids();
            self.send_message();
            self.pass(RENEW_AFTER_MS);
        }
        self.start_service();
    }

    fn backup(&self) -> Vec<u8> {
        self.state.to_snapshot()
    }

    fn restore(&mut self, backup: &[u8]) {
        self.state =
            State::from_snapshot(backup).expect("a snapshot that was just written decodes");
        self.state.skip_lost_xids(self.wall());
        check_invariants(&self.state);
        self.lost_below = self.unused_from.clone();
        self.clock_ms += PAUSE_AFTER_LOSS_MS;
        self.at = self.state.now();
    }

    /// Restores the backup, then raises the format level as the current version does when it
    /// starts.
    fn restart_from(&mut self, backup: &[u8]) {
        self.restore(backup);
        self.apply(Command::RaiseLevel(codec::LEVEL));
    }
}

/// A test case: its name, the format level of the backup and of the lost entries, and the setup
/// that runs before the backup.
type Prelude = (&'static str, u32, fn(&mut History));

const PRELUDES: [Prelude; 8] = [
    ("an empty state", codec::LEVEL, |_| {}),
    ("ordinary work", codec::LEVEL, History::work),
    ("a clock that was set back", codec::LEVEL, |h| {
        h.work();
        h.clock_ms -= HOUR_MS;
        h.pass(0);
    }),
    ("an empty state of level 7", 7, |_| {}),
    ("ordinary work at level 7", 7, History::work),
    ("ranges far ahead at level 7", 7, run_far_ahead),
    ("ranges far ahead, then an upgrade", 7, |h| {
        run_far_ahead(h);
        h.apply(Command::RaiseLevel(codec::LEVEL));
        h.pass(0);
    }),
    ("level 7 without any transaction", 7, |h| {
        for _ in 0..100 {
            let process = h.new_process();
            let worker = h.lease(process).worker;
            h.apply(Command::EndLease(EndLease { process, worker }));
        }
        let name: Resource = "ship".into();
        let (topic, action) = (SHOP.into(), name.clone());
        h.apply(Command::NameAction(NameAction { action }));
        h.apply(Command::Subscribe(Subscribe { topic, name }));
        let idle = h.new_process();
        h.services.push(idle);
        h.pass(0);
    }),
];

/// Pushes three XID ranges more than an hour ahead of the clock: that of a running service, that of
/// the worker id for messages, and that of a free worker id.
fn run_far_ahead(h: &mut History) {
    let jobs = |h: &mut History| (0..100).for_each(|_| h.run_job());
    jobs(h);
    assert!(h.start_service().time_ms() > h.clock_ms + HOUR_MS);
    jobs(h);
    h.send_message();
    jobs(h);
}

/// For each test case in turn, runs its setup, takes a backup, does more work that the backup
/// lacks, and calls `check`.
fn after_each_prelude(check: fn(&mut History, &[u8])) {
    for (name, level, prelude) in PRELUDES {
        std::println!("after {name}");
        let mut history = History::at_level(level);
        prelude(&mut history);
        let backup = history.backup();
        history.work();
        check(&mut history, &backup);
    }
}

#[test]
fn restore_reissues_no_xid_or_token() {
    after_each_prelude(|h, backup| {
        h.restart_from(backup);
        h.work();
    });
}

#[test]
fn restoring_the_same_backup_again_reissues_no_xid_or_token() {
    after_each_prelude(|h, backup| {
        for rounds in [1, 8, 1] {
            h.restart_from(backup);
            (0..rounds).for_each(|_| h.work());
        }
    });
}

#[test]
fn recovery_after_a_restore_reissues_no_xid_or_token() {
    after_each_prelude(|h, backup| {
        h.restore(backup);
        let never_started = h.backup();
        h.restart_from(&never_started);
        h.work();
        let survivor = h.backup();
        h.work();
        h.restart_from(&survivor);
        h.work();
        h.restart_from(backup);
        h.work();
    });
}

#[test]
fn random_sequences_of_work_and_restores_reissue_no_xid_or_token() {
    for seed in 1..=100_u64 {
        std::println!("seed {seed}");
        let mut random = seed;
        let mut below = |limit: u64| {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (random >> 33) % limit
        };
        let mut h = History::at_level(codec::LEVEL);
        let mut backups = std::vec![h.backup()];
        for _ in 0..200 {
            match below(20) {
                0 => backups.push(h.backup()),
                1 => h.restart_from(&backups[below(backups.len() as u64) as usize]),
                2 => drop(h.start_service()),
                3 => drop(h.services.pop()),
                // Simulate a time without a leader, in which only the wall clock advances.
                4 => h.clock_ms += below(2 * LEASE_RANGE_MS),
                5..=6 => h.lease_for_ids(),
                7..=8 => h.send_message(),
                9..=13 => h.run_job(),
                _ => h.pass(below(RENEW_AFTER_MS)),
            }
            let reach_ms = h.clock_ms + LEASE_RANGE_MS;
            assert!(h.unused_from.values().all(|ms| *ms <= reach_ms));
        }
    }
}

#[test]
fn open_transactions_survive_a_restore_but_lost_xids_cannot_begin() {
    for level in [7, codec::LEVEL] {
        let mut h = History::at_level(level);
        let open = h.start_service();
        let (process, backup) = (h.services[0], h.backup());
        let lease = h.lease(process);
        let lost = h.begin(process, &lease);
        h.restart_from(&backup);
        assert_eq!(h.lease(process).worker, lease.worker);
        let again = Command::Begin(Begin {
            process,
            xid: lost,
            name: "job".into(),
            timeout_ms: 1_000,
            parent: None,
        });
        assert_eq!(h.apply(again), Reply::Refused(Rejection::OutsideLease));
        let committed = Reply::Decided(Decision::Commit, None);
        assert_eq!(h.apply(Command::Commit(Commit { xid: open })), committed);
    }
}

#[test]
fn restore_with_a_clock_behind_the_backup_reissues_no_xid_or_token() {
    let mut h = History::at_level(codec::LEVEL);
    h.work();
    let backup = h.backup();
    h.run_job();
    h.clock_ms -= HOUR_MS;
    h.restart_from(&backup);
    h.work();
}

#[test]
fn xid_ranges_of_new_leases_follow_the_wall_clock_again_after_a_restore() {
    let mut h = History::at_level(codec::LEVEL);
    h.work();
    let backup = h.backup();
    h.restart_from(&backup);
    h.work();
    h.work();
    let process = h.new_process();
    assert_eq!(h.lease(process).floor_ms, h.clock_ms);
}
