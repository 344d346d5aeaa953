//! Tests which reports prove a deadlock, and which transaction it ends.

use accede_core::{
    Begin, BindResource, Commit, Entry, LeaseWorker, LockMode, Mode, RegisterBranch, Reply,
    RequestId, RowLock, TakeOffice, WallTime,
};

use accede_proto::v1::{AwaitWriters, DatabaseSession, DatabaseWaits, WaitsFor, await_writers};

use super::*;
use crate::limits::LOCAL_DEADLOCK_MS;

const PROCESS: ProcessId = ProcessId(1);

/// A waiter or a blocker in a report.
#[derive(Clone, Copy)]
enum Who {
    Held(Xid),
    Prepared(Xid),
    Plain(u32),
}
use Who::{Held, Plain, Prepared};

impl Who {
    fn session(self) -> DatabaseSession {
        let (id, xid, pid) = match self {
            Held(xid) => (xid.get(), xid.get(), 1),
            Prepared(xid) => (!xid.get(), xid.get(), 0),
            Plain(pid) => (pid.into(), 0, pid),
        };
        DatabaseSession {
            id,
            xid,
            pid,
            waiting_for_ms: 7,
            ..DatabaseSession::default()
        }
    }
}

fn seen(waits: &[(Who, Who)]) -> LockWaitsSeen {
    let mut sessions = HashMap::new();
    for (waiter, blocker) in waits.iter().map(|(a, b)| (a.session(), b.session())) {
        let waiter = sessions.entry(waiter.id).or_insert(waiter);
        waiter.blocked_by.push(blocker.id);
        sessions.entry(blocker.id).or_insert(blocker);
    }
    LockWaitsSeen {
        sessions: sessions.into_values().collect(),
        follows_response: true,
        ..LockWaitsSeen::default()
    }
}

/// A coordinator with the databases "a" and "b". Its log never applies what the reports ask for.
#[derive(Default)]
struct World {
    state: State,
    waits: LockWaits,
    now: Timestamp,
    last_xid: u64,
}

impl World {
    fn new() -> Self {
        let mut world = Self::default();
        world.apply(Command::TakeOffice(TakeOffice::default()));
        let Reply::Leased(lease) = world.apply(Command::LeaseWorker(LeaseWorker {
            process: PROCESS,
            name: "front".into(),
            worker: None,
        })) else {
            panic!("no lease");
        };
        world.last_xid = lease.floor_ms << 22 | u64::from(lease.worker.0);
        for (name, id) in [("a", 1), ("b", 2)] {
            world.apply(Command::BindResource(BindResource {
                resource: name.into(),
                database: [id; 16],
            }));
        }
        world
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.now = self.now.plus(1);
        let entry = Entry {
            index: self.now.0,
            at: self.now,
            wall: WallTime(WallTime::XID_EPOCH.0 + self.now.0),
            command,
        };
        self.state.apply(entry, &mut Vec::new())
    }

    /// Begins a transaction with an open branch.
    fn begin_in(&mut self, parent: Option<Xid>) -> Xid {
        self.last_xid += 1 << 13;
        let xid = Xid::new(self.last_xid).expect("not zero");
        let begun = self.apply(Command::Begin(Begin {
            process: PROCESS,
            xid,
            name: "order".into(),
            timeout_ms: 60_000,
            parent,
        }));
        assert_eq!(begun, Reply::Ok);
        self.register(xid, Mode::Xa);
        xid
    }

    fn begin<const N: usize>(&mut self) -> [Xid; N] {
        std::array::from_fn(|_| self.begin_in(None))
    }

    /// Registers a branch. All AT branches want the same row.
    fn register(&mut self, xid: Xid, mode: Mode) {
        let row = RowLock {
            key: b"row"[..].into(),
            mode: LockMode::Exclusive,
        };
        let reply = self.apply(Command::RegisterBranch(RegisterBranch {
            xid,
            request: RequestId {
                process: PROCESS,
                sequence: self.now.0,
            },
            agent: PROCESS,
            resource: "b".into(),
            mode,
            locks: Vec::from_iter((mode == Mode::At).then_some(row)),
            payload: Default::default(),
            wait_limit_ms: 10_000,
            holds_local_locks: mode == Mode::At,
            can_keep_open: mode == Mode::Xa,
        }));
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
    }

    fn note(&mut self, resource: &str, seen: LockWaitsSeen) -> Vec<Command> {
        self.now = self.now.plus(100);
        let source = (resource.into(), PROCESS);
        self.waits.note(&self.state, self.now, source, seen).0
    }

    /// Has both databases report `rounds` times, 100 ms apart, and returns the victims.
    fn victims(&mut self, rounds: u64, a: &[(Who, Who)], b: &[(Who, Who)]) -> Vec<Xid> {
        let reports = (0..rounds).flat_map(|_| [("a", a), ("b", b)]);
        let commands = reports.flat_map(|(resource, waits)| self.note(resource, seen(waits)));
        let victim = |command| match command {
            Command::DoomBranch(doom) => Some(doom.xid),
            _ => None,
        };
        commands.filter_map(victim).collect()
    }
}

#[test]
fn cycle_across_databases_ends_only_its_youngest_transaction_once_it_is_proven() {
    let mut world = World::new();
    let [old, young, behind] = world.begin();
    let a = [(Held(old), Held(young)), (Held(behind), Held(young))];
    let b = [(Held(young), Held(old))];
    assert_eq!(world.victims(2, &a, &b), []);
    assert_eq!(world.victims(5, &a, &b), [young]);
}

#[test]
fn waits_that_follow_each_other_are_no_deadlock() {
    let mut world = World::new();
    let [one, other] = world.begin();
    let (a, b) = ([(Held(one), Held(other))], [(Held(other), Held(one))]);
    assert_eq!(world.victims(3, &a, &[]), []);
    // The first wait has ended, but its agent is slow to say so.
    for _ in 0..20 {
        assert_eq!(world.note("b", seen(&b)), []);
    }
}

#[test]
fn reports_that_may_have_been_read_together_prove_nothing() {
    let mut world = World::new();
    let [one, other] = world.begin();
    for _ in 0..5 {
        for (resource, wait) in [("a", (one, other)), ("b", (other, one))] {
            let mut report = seen(&[(Held(wait.0), Held(wait.1))]);
            report.follows_response = false;
            assert_eq!(world.note(resource, report), []);
        }
    }
}

#[test]
fn cycle_through_plain_sessions_and_a_prepared_branch_is_found() {
    let mut world = World::new();
    let [old, young] = world.begin();
    let a = [
        (Held(young), Plain(7)),
        (Plain(7), Plain(8)),
        (Plain(8), Prepared(old)),
    ];
    assert_eq!(world.victims(5, &a, &[(Held(old), Held(young))]), [young]);
}

#[test]
fn plain_sessions_of_two_databases_are_told_apart() {
    let mut world = World::new();
    let [xid] = world.begin();
    let (a, b) = ([(Held(xid), Plain(7))], [(Plain(7), Held(xid))]);
    assert_eq!(world.victims(10, &a, &b), []);
}

#[test]
fn deadlock_in_one_database_is_left_to_it_at_first() {
    let mut world = World::new();
    let [old, young] = world.begin();
    let a = [(Held(old), Held(young)), (Held(young), Held(old))];
    assert_eq!(world.victims(LOCAL_DEADLOCK_MS / 200, &a, &[]), []);
    assert_eq!(world.victims(3, &a, &[]), [young]);
}

#[test]
fn delegated_transaction_is_never_the_victim() {
    let mut world = World::new();
    let [old, young] = world.begin();
    world.apply(Command::Commit(Commit { xid: young }));
    let (a, b) = ([(Held(old), Held(young))], [(Held(young), Held(old))]);
    assert_eq!(world.victims(5, &a, &b), [old]);
}

#[test]
fn cycle_with_a_decided_transaction_needs_no_victim() {
    let mut world = World::new();
    let [old, young] = world.begin();
    let detail = String::new();
    world.apply(Command::RollBack(accede_core::RollBack {
        xid: old,
        detail,
    }));
    let (a, b) = ([(Held(old), Held(young))], [(Held(young), Held(old))]);
    assert_eq!(world.victims(5, &a, &b), []);
}

#[test]
fn nested_transaction_that_waits_for_its_parent_is_the_victim() {
    let mut world = World::new();
    let [parent] = world.begin();
    let nested = world.begin_in(Some(parent));
    assert_eq!(
        world.victims(5, &[(Held(nested), Held(parent))], &[]),
        [nested]
    );
}

#[test]
fn cycle_through_a_row_lock_ends_the_transaction_that_waits_in_the_database() {
    let mut world = World::new();
    let [holder, waiter] = world.begin();
    world.register(holder, Mode::At);
    world.register(waiter, Mode::At);
    let a = [(Held(holder), Held(waiter))];
    assert_eq!(world.note("a", seen(&a)), []);
    assert_eq!(world.victims(5, &a, &[]), [holder]);
}

#[test]
fn at_branch_that_may_be_the_plain_blocker_is_made_to_back_off() {
    let mut world = World::new();
    let [holder, waiter] = world.begin();
    world.register(holder, Mode::At);
    world.register(waiter, Mode::At);
    let a = [(Held(holder), Plain(7))];
    world.note("a", seen(&a));
    let expected = Command::Blocked(Blocked { xid: holder });
    assert_eq!(world.note("a", seen(&a)), [expected]);
}

#[test]
fn each_of_two_separate_deadlocks_gets_a_victim() {
    let mut world = World::new();
    let [one, two, three, four] = world.begin();
    let a = [(Held(one), Held(two)), (Held(three), Held(four))];
    let b = [(Held(two), Held(one)), (Held(four), Held(three))];
    assert_eq!(world.victims(5, &a, &b), [two, four]);
}

#[test]
fn waits_are_counted_once_for_all_proxies_of_a_database_and_expire() {
    let mut world = World::new();
    let [one, other] = world.begin();
    let a = [
        (Held(one), Plain(7)),
        (Plain(7), Held(other)),
        (Plain(8), Held(other)),
    ];
    for agent in [ProcessId(1), ProcessId(2)] {
        (world.waits).note(&world.state, world.now, ("a".into(), agent), seen(&a));
    }
    let counts = world.waits.counts(world.now);
    assert_eq!(
        (counts.sessions, counts.longest_plain_ms),
        ([0, 1, 2, 0], 7)
    );
    let listed = |of| world.waits.list(of, world.now).waits.len();
    assert_eq!([None, Some(one), Some(other)].map(listed), [3, 2, 2]);
    assert_eq!(
        world.waits.first_wait(one, world.now),
        Some((WaitsFor::DatabaseLock, "a".into(), 0))
    );

    let later = world.now.plus(DATABASE_WAITS_KEPT_MS + 1);
    assert_eq!(world.waits.counts(later), WaitCounts::default());
    assert_eq!(world.waits.list(None, later), DatabaseWaits::default());
}

impl World {
    /// Reports a pool, and returns its holders and whether it is contended.
    fn advice(&self, waiting: &[Xid], admitted: &[Xid]) -> (Vec<Xid>, bool) {
        let report = PoolReport {
            pool: "shop".into(),
            size: 10,
            waiting: waiting.iter().map(|xid| xid.get()).collect(),
            admitted: admitted.iter().map(|xid| xid.get()).collect(),
        };
        let advice = self.waits.advise(&self.state, self.now, report);
        let holders = advice.holders.iter().copied().filter_map(Xid::new);
        (holders.collect(), advice.contended())
    }
}

#[test]
fn pool_is_told_to_admit_only_the_holders_that_others_wait_for() {
    let mut world = World::new();
    let [holder, waiter, held, middle, last] = world.begin();
    world.register(holder, Mode::At);
    assert_eq!(world.advice(&[holder, held], &[waiter]), (vec![], false));
    world.register(waiter, Mode::At);
    assert_eq!(
        world.advice(&[holder, held], &[waiter]),
        (vec![holder], true)
    );

    world.note(
        "a",
        seen(&[(Held(middle), Held(held)), (Held(last), Held(middle))]),
    );
    assert_eq!(world.advice(&[held, middle], &[last]), (vec![held], true));
}

#[test]
fn pools_that_wait_for_each_other_are_contended_only_behind_a_lock() {
    let mut world = World::new();
    let [here, there, blocked] = world.begin();
    world.advice(&[here], &[there, blocked]);
    assert_eq!(world.advice(&[there], &[here]), (vec![], false));
    world.waits.note_blocked(&world.state, world.now, blocked);
    assert_eq!(world.advice(&[there], &[here]), (vec![], true));
    assert_eq!(
        world.waits.list(Some(here), world.now).waits[0].resource,
        "shop"
    );

    world.now = world.now.plus(crate::limits::POOL_WAITS_KEPT_MS + 1);
    assert_eq!(world.advice(&[there], &[here, blocked]), (vec![], false));
    assert_eq!(world.waits.list(Some(here), world.now).waits, []);
}

#[test]
fn waiter_passes_a_contended_pool_in_the_end_if_all_fit() {
    let mut world = World::new();
    let ([fits, crowded], admitted) = (world.begin(), world.begin::<9>());
    let end = world.now.plus(crate::limits::POOL_PATIENCE_MS);
    while world.now <= end {
        world
            .waits
            .note_blocked(&world.state, world.now, admitted[0]);
        let expected = Vec::from_iter((world.now == end).then_some(fits));
        assert_eq!(world.advice(&[fits], &admitted[..8]), (expected, true));
        assert_eq!(world.advice(&[crowded], &admitted), (vec![], true));
        world.now = world.now.plus(100);
    }
}

impl World {
    /// Begins a search with the same text and values as all others.
    fn search(&self, searcher: Xid, writers: &[Xid]) {
        let request = AwaitWriters {
            writers: writers.iter().map(|xid| xid.get()).collect(),
            search: 1,
            place: Some(await_writers::Place::default()),
            ..AwaitWriters::default()
        };
        let search = Search {
            resource: "a".into(),
            table: String::new(),
            writers: writers.to_vec(),
            until_undone: true,
            until_visible: false,
            holds_local_locks: false,
            pid: 0,
            since: self.now,
            place: Place::of(&request, &"a".into(), self.now),
            is_ready: false,
            wake: Arc::default(),
            outcome: AwaitedWriters::default(),
        };
        self.waits.begin_search((searcher.get(), 0), search);
    }

    fn outcome_of_search(&self, searcher: Xid) -> Option<AwaitedWriters> {
        let id = (searcher.get(), 0);
        (self
            .waits
            .review_search((&self.state, self.now), id, |_| false, Stage::InTime))
        .ok()
    }
}

#[test]
fn search_that_arrives_as_an_equal_one_goes_on_waits_for_its_write() {
    let mut world = World::new();
    let ([first, second], forgotten) = (world.begin(), Xid::new(1).unwrap());
    let must_queue = |world: &World, xid: Xid| {
        world
            .waits
            .must_queue(xid.get(), (&"a".into(), 1), world.now)
    };
    assert!(!must_queue(&world, second));
    world.search(first, &[forgotten]);
    assert!(!world.outcome_of_search(first).unwrap().is_overtaken);
    assert!(must_queue(&world, second) && !must_queue(&world, first));

    world.search(second, &[]);
    assert_eq!(world.outcome_of_search(second), None);
    world.waits.note_hidden(first, &[], world.now);
    world.now = world.now.plus(5_000);
    assert_eq!(world.outcome_of_search(second), None);
    assert_eq!(
        world.waits.first_wait(second, world.now),
        Some((WaitsFor::RowLock, "a".into(), first.get()))
    );
}

#[test]
fn searches_that_fill_a_pool_let_their_writer_in_or_go_ahead() {
    let mut world = World::new();
    let [writer, searcher, other] = world.begin();
    world.search(searcher, &[writer]);
    for _ in 0..7 {
        assert_eq!(
            world.advice(&[writer], &[searcher, other]),
            (vec![writer], true)
        );
        assert_eq!(world.outcome_of_search(searcher), None);
        world.now = world.now.plus(100);
    }
    world.advice(&[writer], &[searcher]);
    assert_eq!(
        world.outcome_of_search(searcher).unwrap().in_cycle,
        [writer.get()]
    );
}
