//! Checks the queues' rules one by one, and their invariants under seeded random requests.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    vec,
    vec::Vec,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IteratorRandom as _};

use super::{Id, LocalLocks, Notice, Queues, Request, Row, Transactions, Writer};
use crate::{
    Resource, Timestamp, Xid,
    limits::{BLOCKED_PATIENCE_MS, BLOCKED_REPORT_GAP_MS},
};

const LIMIT_MS: u64 = 10_000;

fn xid(number: u64) -> Xid {
    Xid::new(number).expect("not 0")
}

fn row(number: u8) -> Row {
    Row {
        resource: "shop".into(),
        key: [number].into(),
    }
}

#[derive(Default)]
struct World {
    owners: HashMap<Row, Xid>,
    ended: HashSet<Xid>,
    lock_waits: HashMap<Xid, Xid>,
}

impl Transactions for World {
    fn owner(&self, row: &Row) -> Option<Xid> {
        self.owners.get(row).copied()
    }

    fn is_decided(&self, xid: Xid) -> bool {
        self.ended.contains(&xid)
    }

    fn is_over(&self, xid: Xid, _: &Resource) -> bool {
        self.ended.contains(&xid)
    }

    fn waits_for(&self, xid: Xid) -> Vec<Xid> {
        Vec::from_iter(self.lock_waits.get(&xid).copied())
    }
}

/// The queues, and what their agents know.
#[derive(Default)]
struct Leader {
    queues: Queues,
    world: World,
    now: u64,
    tickets: u64,
    /// Each writer's session in the database has the writer's number.
    names_sessions: bool,
    victims: Vec<Xid>,
    /// By ticket number, and so in order of arrival.
    waiting: BTreeMap<u64, Request>,
    holding: BTreeMap<u64, Request>,
}

impl Leader {
    fn take(&mut self, writer: u64, row: u8) -> u64 {
        self.take_with(writer, row, LocalLocks::None)
    }

    fn take_with(&mut self, writer: u64, number: u8, local_locks: LocalLocks) -> u64 {
        self.tickets += 1;
        let request = Request {
            ticket: Id {
                session: writer % 3,
                number: self.tickets,
            },
            writer: Writer::Global(xid(writer)),
            row: row(number),
            table: "stock".into(),
            limit_ms: LIMIT_MS,
            local_locks,
            database_session: self.names_sessions.then_some(writer.cast_signed()),
        };
        self.waiting.insert(self.tickets, request.clone());
        (self.queues).take(request, &self.world, Timestamp(self.now));
        self.tickets
    }

    fn end(&mut self, writer: u64) {
        self.world.ended.insert(xid(writer));
        self.world.owners.retain(|_, owner| *owner != xid(writer));
        (self.queues).end((xid(writer), false), &self.world, Timestamp(self.now));
    }

    fn give_back(&mut self, ticket: Id) {
        self.waiting.remove(&ticket.number);
        self.holding.remove(&ticket.number);
        (self.queues).give_back(ticket, &self.world, Timestamp(self.now));
    }

    fn close(&mut self, session: u64) {
        self.waiting.retain(|_, it| it.ticket.session != session);
        self.holding.retain(|_, it| it.ticket.session != session);
        (self.queues).close(session, &self.world, Timestamp(self.now));
    }

    fn review_after(&mut self, ms: u64) {
        self.now += ms;
        self.queues.review(&self.world, Timestamp(self.now));
    }

    /// Delivers the notices, and returns the tickets that proceed.
    fn granted(&mut self) -> Vec<u64> {
        let mut granted = Vec::new();
        for notice in self.queues.notices.drain(..) {
            match notice {
                Notice::Proceed(Id { number, .. }) => {
                    let request = self.waiting.remove(&number);
                    granted.extend(request.as_ref().map(|_| number));
                    self.holding.extend(request.map(|it| (number, it)));
                }
                Notice::Deadlocked(ticket, victim) => {
                    self.waiting.remove(&ticket.number);
                    self.victims.push(victim);
                }
                Notice::Ended { ticket, .. } => {
                    self.waiting.remove(&ticket.number);
                    self.holding.remove(&ticket.number);
                }
            }
        }
        granted
    }
}

#[test]
fn owner_returns_to_its_row_past_the_queue() {
    let mut leader = Leader::default();
    let (first, second, again) = (leader.take(1, 0), leader.take(2, 0), leader.take(1, 0));
    assert_eq!(leader.granted(), [first, again]);
    leader.end(1);
    assert_eq!(leader.granted(), [second]);
}

#[test]
fn first_waiter_awaits_the_row_locks_owner_but_not_its_successor() {
    let mut leader = Leader::default();
    leader.world.owners.insert(row(0), xid(1));
    let waiter = leader.take(2, 0);
    leader.review_after(1);
    assert!(leader.granted().is_empty());
    leader.world.owners.insert(row(0), xid(3));
    leader.review_after(1);
    assert_eq!(leader.granted(), [waiter]);
}

#[test]
fn wait_limit_counts_from_the_queues_last_move() {
    let mut leader = Leader::default();
    let tickets = [1, 2, 3].map(|writer| leader.take(writer, 0));
    leader.review_after(LIMIT_MS - 1);
    leader.end(1);
    leader.review_after(LIMIT_MS - 1);
    assert_eq!(leader.granted(), tickets[..2]);
    leader.review_after(1);
    assert_eq!(leader.granted(), tickets[2..]);
}

#[test]
fn only_the_waiters_in_a_cycle_go_ahead() {
    let mut leader = Leader::default();
    leader.take(1, 0);
    leader.take(2, 1);
    leader.granted();
    let (_bystander, in_cycle) = (leader.take(4, 0), leader.take(3, 0));
    let waits_for_turn = leader.take(1, 1);
    leader.review_after(1);
    assert!(leader.granted().is_empty());
    leader.world.lock_waits.insert(xid(2), xid(3));
    leader.review_after(1);
    let mut granted = leader.granted();
    granted.sort_unstable();
    assert_eq!(granted, [in_cycle, waits_for_turn]);
}

#[test]
fn blocked_owner_releases_the_waiters_whose_locks_may_block_it() {
    let mut leader = Leader::default();
    leader.take(1, 0);
    leader.granted();
    leader.take_with(2, 0, LocalLocks::None);
    let known = leader.take_with(3, 0, LocalLocks::Known);
    let unknown = leader.take_with(4, 0, LocalLocks::Unknown);
    let mut granted = Vec::new();
    while leader.now <= 2 * BLOCKED_PATIENCE_MS {
        let now = Timestamp(leader.now);
        leader.queues.note_blocked(xid(1), None, now);
        // The waiter that has gone ahead was not the cause, and is now blocked too.
        if granted.contains(&unknown) {
            leader.queues.note_blocked(xid(4), None, now);
        }
        leader.review_after(BLOCKED_REPORT_GAP_MS);
        granted.extend(leader.granted());
    }
    assert_eq!(granted, [unknown, known]);
}

#[test]
fn holder_that_is_blocked_behind_a_running_one_releases_nobody() {
    let mut leader = Leader::default();
    leader.take(1, 0);
    leader.take(2, 0);
    leader.review_after(LIMIT_MS);
    leader.granted();
    let waiter = leader.take_with(3, 0, LocalLocks::Unknown);
    for (blocked, expected) in [(2, vec![]), (1, vec![waiter])] {
        leader
            .queues
            .note_blocked(xid(blocked), None, Timestamp(leader.now));
        leader.review_after(1);
        assert_eq!(leader.granted(), expected);
    }
}

#[test]
fn known_blockers_release_only_the_waiter_among_them() {
    let mut leader = Leader {
        names_sessions: true,
        ..Leader::default()
    };
    leader.take(1, 0);
    leader.granted();
    leader.take_with(2, 0, LocalLocks::Unknown);
    let blocker = leader.take_with(3, 0, LocalLocks::Known);
    for expected in [vec![blocker], vec![], vec![], vec![]] {
        leader
            .queues
            .note_blocked(xid(1), Some(vec![3]), Timestamp(leader.now));
        leader
            .queues
            .note_blocked(xid(3), Some(vec![9]), Timestamp(leader.now));
        leader.review_after(BLOCKED_REPORT_GAP_MS);
        assert_eq!(leader.granted(), expected);
    }
}

#[test]
fn deadlock_of_row_locks_has_one_victim_and_lets_nobody_go_ahead() {
    let mut leader = Leader::default();
    for (writer, number) in [(1, 0), (2, 1)] {
        leader.take(writer, number);
        leader.world.owners.insert(row(number), xid(writer));
    }
    leader.granted();
    let (survivor, _bystander) = (leader.take(1, 1), leader.take(3, 1));
    leader.take(2, 0);
    leader.review_after(1);
    assert_eq!((leader.granted(), &leader.victims), (vec![], &vec![xid(2)]));
    leader.end(2);
    assert_eq!(leader.granted(), [survivor]);
}

#[test]
fn waiter_that_shares_a_turn_with_a_blocked_owner_goes_ahead_at_once() {
    let mut leader = Leader::default();
    leader.take(1, 0);
    leader.take(1, 1);
    leader.take(2, 1);
    leader.review_after(LIMIT_MS);
    leader.granted();
    let sharer = leader.take_with(2, 0, LocalLocks::Known);
    leader
        .queues
        .note_blocked(xid(1), None, Timestamp(leader.now));
    leader.review_after(1);
    assert_eq!(leader.granted(), [sharer]);
}

#[test]
fn turns_are_exclusive_and_in_order_and_none_outlives_its_transaction_or_session() {
    for seed in 0..300 {
        let (mut leader, mut random) = (Leader::default(), StdRng::seed_from_u64(seed));
        let mut writers = Vec::from_iter(1..=8);
        for step in 0..300 {
            let (place, number) = (random.random_range(0..8), random.random_range(0..3));
            let writer = writers[place];
            let mut goes_ahead = false;
            match random.random_range(0..20) {
                0..10 => drop(leader.take(writer, number)),
                10..14 => {
                    leader.end(writer);
                    writers[place] = 100 + step;
                }
                14..16 => {
                    let all = leader.waiting.values().chain(leader.holding.values());
                    if let Some(ticket) = all.map(|it| it.ticket).choose(&mut random) {
                        leader.give_back(ticket);
                    }
                }
                16 => leader.close(writer % 3),
                17 => drop(
                    leader
                        .world
                        .owners
                        .entry(row(number))
                        .or_insert(xid(writer)),
                ),
                _ => {
                    leader.review_after(random.random_range(0..LIMIT_MS / 2));
                    goes_ahead = true;
                }
            }
            let before = leader.holding.clone();
            let granted = leader.granted();
            for ticket in granted.iter().filter(|_| !goes_ahead) {
                check_grant(&leader, &before, *ticket, seed);
            }
            let mut all = leader.waiting.values().chain(leader.holding.values());
            let has_ended = |it: &Request| {
                leader
                    .world
                    .ended
                    .iter()
                    .any(|xid| it.writer == Writer::Global(*xid))
            };
            assert!(
                !all.any(has_ended),
                "seed {seed}: a turn has outlived its transaction"
            );
        }

        leader.review_after(LIMIT_MS);
        leader.review_after(LIMIT_MS);
        leader.granted();
        assert!(
            leader.waiting.is_empty(),
            "seed {seed}: a wait has not ended"
        );
        writers.into_iter().for_each(|writer| leader.end(writer));
        assert!(
            leader.queues.is_empty(),
            "seed {seed}: something is left over"
        );
    }
}

/// Unless its writer already had the row, a ticket has had nobody ahead of it.
fn check_grant(leader: &Leader, before: &BTreeMap<u64, Request>, ticket: u64, seed: u64) {
    let Request { row, writer, .. } = &leader.holding[&ticket];
    let is_own = |it: &Request| it.row == *row && it.writer == *writer;
    let is_rival = |it: &Request| it.row == *row && it.writer != *writer;
    let is_owner = leader.world.owner(row) == writer.xid()
        || before.values().any(is_own)
        || leader.holding.range(..ticket).any(|(_, it)| is_own(it));
    let is_first = !leader.holding.values().any(is_rival)
        && !leader.waiting.range(..ticket).any(|(_, it)| is_rival(it));
    assert!(
        is_owner || is_first,
        "seed {seed}: ticket {ticket} has overtaken"
    );
}
