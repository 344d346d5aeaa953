//! Finds the waiters that are in trouble.
//!
//! Every waiter that goes ahead may block others in the database, and may fail if the row's owner
//! rolls back. So a waiter must not go ahead merely because earlier ones have, or the queue would never
//! form again.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use super::{Id, LocalLocks, Notice, Queue, Queues, Row, Transactions, Waiter, Writer};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    Timestamp, Xid,
    limits::{BLOCKED_PATIENCE_MS, BLOCKED_REPORT_GAP_MS},
};

/// A series of reports that a transaction is blocked in its database.
#[derive(Debug)]
pub(super) struct Blocked {
    first: Timestamp,
    last: Timestamp,
    /// The database's sessions that it waits for, if its agent can tell.
    by: Option<Vec<i64>>,
}

/// The rows for which each writer waits.
type Places<'a> = BTreeMap<Writer, Vec<&'a Row>>;

/// What the waiters of one row wait for.
struct Obstacles {
    /// Everyone whom they wait for, directly or not.
    ahead: BTreeSet<Writer>,
    /// The row has an owner, whose decision a waiter that goes ahead would await anyway.
    is_owned: bool,
    /// The database's sessions that are known to block one of those ahead.
    blockers: BTreeSet<i64>,
    /// Those who hold a turn together with a blocked one, and so may have locked its row.
    sharers: BTreeSet<Writer>,
    /// For how long nobody ahead has been able to go on, if one of them has unknown blockers.
    stuck_ms: Option<u64>,
}

impl Obstacles {
    fn lets_pass(&self, waiter: &Waiter, stalled_ms: u64) -> bool {
        let patience_ms = match (waiter.local_locks, waiter.database_session) {
            (LocalLocks::None, _) => u64::MAX,
            (LocalLocks::Known, _) => BLOCKED_PATIENCE_MS,
            // The names of the blockers may be on their way.
            (LocalLocks::Unknown, Some(_)) => BLOCKED_REPORT_GAP_MS,
            (LocalLocks::Unknown, None) => 0,
        };
        let is_in_cycle = self.ahead.contains(&waiter.writer);
        (waiter.database_session).is_some_and(|own| self.blockers.contains(&own))
            || self.sharers.contains(&waiter.writer)
            || self.stuck_ms >= Some(patience_ms)
            || is_in_cycle && (!self.is_owned || stalled_ms >= BLOCKED_PATIENCE_MS)
            || stalled_ms >= waiter.limit_ms
    }
}

impl Queues {
    /// Notes a report that a transaction is blocked in its database, perhaps with the sessions that it
    /// waits for there.
    pub fn note_blocked(&mut self, xid: Xid, by: Option<Vec<i64>>, now: Timestamp) {
        if self.awaited.is_empty() || !self.rows_of.contains_key(&xid) {
            return;
        }
        let earlier = self.blocked.remove(&xid);
        let earlier = earlier.filter(|it| now.since(it.last) <= BLOCKED_PATIENCE_MS);
        let blocked = Blocked {
            first: earlier.as_ref().map_or(now, |it| it.first),
            last: now,
            by: by.or(earlier.and_then(|it| it.by)),
        };
        self.blocked.insert(xid, blocked);
    }

    /// Ends the waits that are in trouble. Returns whether any waiters are left.
    ///
    /// | Trouble | What happens |
    /// |---|---|
    /// | A waiter's transaction is decided | Its statement fails |
    /// | Transactions wait for each other's row locks | The youngest one's statement fails |
    /// | Another cycle | Its waiters at rows without an owner go ahead, and the database decides |
    /// | A waiter blocks somebody ahead of it in the database | It goes ahead |
    /// | Nobody ahead can go on, and it is unknown who blocks them | The waiters whose locks may be the cause go ahead |
    /// | A queue has not moved within a waiter's limit | That waiter goes ahead |
    pub fn review(&mut self, transactions: &impl Transactions, now: Timestamp) -> bool {
        self.blocked
            .retain(|_, blocked| now.since(blocked.last) <= BLOCKED_PATIENCE_MS);
        // An undo can end long before its transaction, and a withdrawn branch releases its row lock.
        for row in self.awaited.clone() {
            let is_over = |xid| transactions.is_over(xid, &row.resource);
            let is_decided = |xid| transactions.is_decided(xid);
            self.expel(&row, (is_over, is_decided), true, now);
            self.advance(&row, transactions, now);
        }
        while let Some((xid, ticket)) = self.find_victim(transactions) {
            self.notices.push(Notice::Deadlocked(ticket, xid));
            self.give_back(ticket, transactions, now);
        }
        let places = self.places();
        let obstacles = |(row, queue): (&Row, &Queue)| {
            (
                row.clone(),
                self.obstacles((row, queue), &places, transactions, now),
            )
        };
        for (row, obstacles) in Vec::from_iter(self.awaited().map(obstacles)) {
            let Some(queue) = self.queues.get_mut(&row) else {
                continue;
            };
            let moved = queue.moved;
            queue.admit(&mut self.notices, |waiter| {
                obstacles.lets_pass(waiter, now.since(moved.max(waiter.since)))
            });
            self.advance(&row, transactions, now);
        }
        if self.awaited.is_empty() {
            self.blocked.clear();
        }
        !self.awaited.is_empty()
    }

    fn places(&self) -> Places<'_> {
        let mut places = Places::new();
        for (row, queue) in self.awaited() {
            for waiter in &queue.waiters {
                places.entry(waiter.writer).or_default().push(row);
            }
        }
        places
    }

    /// The youngest waiter in a cycle of row locks. If it went ahead instead, it would lock a row that
    /// the victim's undo needs, and both would fail.
    fn find_victim(&self, transactions: &impl Transactions) -> Option<(Xid, Id)> {
        let places = self.places();
        let owner_of = |row: &Row| {
            let owner = transactions.owner(row);
            Vec::from_iter(
                owner
                    .filter(|xid| !transactions.is_decided(*xid))
                    .map(Writer::Global),
            )
        };
        let mut victim = None;
        for (row, queue) in self.awaited() {
            let owner = owner_of(row);
            let ahead = reach(owner.clone(), &places, transactions, owner_of);
            for Waiter { writer, ticket, .. } in &queue.waiters {
                if ahead.contains(writer) && !owner.contains(writer) {
                    victim = victim.max(writer.xid().map(|xid| (xid, *ticket)));
                }
            }
        }
        victim
    }

    fn obstacles(
        &self,
        (row, queue): (&Row, &Queue),
        places: &Places<'_>,
        transactions: &impl Transactions,
        now: Timestamp,
    ) -> Obstacles {
        let ahead_at = |row: &Row| Vec::from_iter(self.queues[row].ahead());
        let ahead = reach(ahead_at(row), places, transactions, ahead_at);
        let (mut blockers, mut sharers) = (BTreeSet::new(), BTreeSet::new());
        let (mut stuck_ms, mut has_runner) = (None, false);
        // Only what has happened since then shows who is still blocked.
        let changed = queue.moved.max(queue.holder_left);
        for writer in &ahead {
            let report = writer
                .xid()
                .and_then(|xid| Some((xid, self.blocked.get(&xid)?)));
            let is_waiting = places.contains_key(writer)
                || (writer.xid()).is_some_and(|xid| !transactions.waits_for(xid).is_empty());
            match report.filter(|(_, it)| now.since(it.last) <= BLOCKED_REPORT_GAP_MS) {
                Some((xid, report)) => {
                    blockers.extend(report.by.iter().flatten());
                    sharers.extend(self.sharers(xid));
                    has_runner |= report.last <= changed;
                    if report.by.is_none() {
                        stuck_ms = stuck_ms.max(Some(report.last.since(report.first.max(changed))));
                    }
                }
                None if is_waiting => {}
                // Nobody reports an ordinary write as blocked.
                None if writer.xid().is_none() && now.since(changed) >= BLOCKED_REPORT_GAP_MS => {
                    stuck_ms = stuck_ms.max(Some(now.since(changed)));
                }
                None => has_runner = true,
            }
        }
        #[cfg(feature = "planted-bugs")]
        let has_runner = has_runner && !planted::is(Bug::BlockedSharerOpensQueue);
        Obstacles {
            ahead,
            is_owned: transactions.owner(row).is_some(),
            blockers,
            sharers,
            stuck_ms: stuck_ms.filter(|_| !has_runner),
        }
    }

    fn sharers(&self, xid: Xid) -> impl Iterator<Item = Writer> {
        let rows = self.rows_of.get(&xid).into_iter().flatten();
        let queues = rows.filter_map(|row| self.queues.get(row));
        let held = queues.filter(move |queue| queue.is_held_by(Writer::Global(xid)));
        held.flat_map(|queue| queue.holders.iter().map(|(_, holder)| *holder))
    }
}

/// The writers in `open`, and all whom they wait for. `ahead_at` says whom a row's waiters wait for.
fn reach(
    mut open: Vec<Writer>,
    places: &Places<'_>,
    transactions: &impl Transactions,
    ahead_at: impl Fn(&Row) -> Vec<Writer>,
) -> BTreeSet<Writer> {
    let mut seen = BTreeSet::new();
    while let Some(writer) = open.pop() {
        if seen.insert(writer) {
            let rows = places.get(&writer).into_iter().flatten();
            open.extend(rows.flat_map(|row| ahead_at(row)));
            let others = writer.xid().map(|xid| transactions.waits_for(xid));
            open.extend(others.into_iter().flatten().map(Writer::Global));
        }
    }
    seen
}
