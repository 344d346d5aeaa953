//! Lists and counts the waits for operators. The console, the CLI, the metrics and the alerts all get them from
//! [`Table::waits`], so a new kind of wait belongs there.

use std::{cmp::Reverse, collections::HashSet, sync::Arc};

use accede_core::{LOCKS, Resource, State, Timestamp, Xid};
use accede_proto::v1::{DatabaseSession, DatabaseWait, DatabaseWaits, WaitsFor};

use super::{LockWaits, Table, latest};
use crate::limits::{DATABASE_WAITS_KEPT_MS, DATABASE_WAITS_SHOWN, SCAN_CHUNK};

/// The kinds of waits that the metrics count: who waits, and for whom.
pub(crate) const KINDS: [&str; 4] = [
    "global_for_global",
    "global_for_plain",
    "plain_for_global",
    "plain_for_plain",
];

/// The waits for the locks of all databases, for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WaitCounts {
    /// The waiting sessions, in the order of [`KINDS`]. One that waits for both kinds counts as
    /// waiting for a global transaction.
    pub(crate) sessions: [u64; KINDS.len()],
    /// The longest wait of a plain session for a global transaction.
    pub(crate) longest_plain_ms: u64,
}

/// All requests that wait, also for row locks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) requests: u64,
    /// It leaves out named locks, for which a standby waits on purpose.
    pub(crate) longest_ms: u64,
}

fn without_blockers(session: &DatabaseSession) -> DatabaseSession {
    DatabaseSession {
        blocked_by: Vec::new(),
        ..session.clone()
    }
}

impl Table {
    /// The waits of a transaction and of those that it blocks, or all waits, by their kinds. The state
    /// machine has those for row locks.
    fn waits(&self, of: Option<Xid>, now: Timestamp) -> [Vec<DatabaseWait>; 4] {
        [
            self.pools.describe(of, now),
            self.turns.describe(of, now),
            self.searches.describe(of, now),
            self.waits_in_databases(of, now),
        ]
    }

    /// One for each waiter and blocker. The transaction's own come first, and then the longest.
    fn waits_in_databases(&self, of: Option<Xid>, now: Timestamp) -> Vec<DatabaseWait> {
        let mut all = Vec::new();
        for report in latest(&self.reports, now, DATABASE_WAITS_KEPT_MS) {
            let ahead = of.map(|xid| report.ahead_of(xid)).unwrap_or_default();
            for (waiter, blocker) in report.pairs() {
                let is_ahead = ahead.contains(&waiter.id);
                if is_ahead || of.is_none_or(|xid| blocker.xid == xid.get()) {
                    all.push((is_ahead, report, waiter, blocker));
                }
            }
        }
        all.sort_by_key(|(is_ahead, _, waiter, blocker)| {
            let longest = Reverse(waiter.waiting_for_ms);
            (!is_ahead, longest, waiter.id, blocker.id)
        });
        let waits = all
            .into_iter()
            .map(|(_, report, waiter, blocker)| DatabaseWait {
                resource: report.resource.to_string(),
                waiter: Some(without_blockers(waiter)),
                blocker: Some(without_blockers(blocker)),
                ..DatabaseWait::default()
            });
        waits.collect()
    }
}

impl LockWaits {
    /// What a transaction waits for, in which resource, and behind which transaction, or 0 for ordinary work.
    /// A search of all transactions asks this for each, so it builds no list.
    pub(crate) fn first_wait(&self, xid: Xid, now: Timestamp) -> Option<(WaitsFor, Resource, u64)> {
        let table = self.table.lock();
        let current = latest(&table.reports, now, DATABASE_WAITS_KEPT_MS);
        let in_database = current.into_iter().find_map(|report| {
            let blockers = report.blockers(report.waiter_of(xid)?);
            let behind = blockers.map(|blocker| blocker.xid).max()?;
            Some((WaitsFor::DatabaseLock, Arc::clone(&report.resource), behind))
        });
        in_database.or_else(|| {
            let for_rows = table.turns.first_wait(xid);
            let (resource, behind) = for_rows.or_else(|| table.searches.first_wait(xid))?;
            Some((WaitsFor::RowLock, resource, behind))
        })
    }

    /// The first waits of each kind.
    pub(crate) fn list(&self, of: Option<Xid>, now: Timestamp) -> DatabaseWaits {
        let mut listed = DatabaseWaits::default();
        for waits in self.table.lock().waits(of, now) {
            listed.more += waits.len().saturating_sub(DATABASE_WAITS_SHOWN) as u64;
            listed
                .waits
                .extend(waits.into_iter().take(DATABASE_WAITS_SHOWN));
        }
        listed
    }

    /// How many of those wait behind a transaction.
    pub(crate) fn held_up_by(&self, xid: Xid, now: Timestamp) -> u64 {
        let waits = self.table.lock().waits(Some(xid), now);
        let blockers = waits
            .iter()
            .flatten()
            .filter_map(|wait| wait.blocker.as_ref());
        blockers.filter(|blocker| blocker.xid == xid.get()).count() as u64
    }

    pub(crate) fn totals(&self, state: &State, now: Timestamp) -> Totals {
        let mut rows = state.rows_waited_for().take(SCAN_CHUNK);
        let oldest = rows.find(|row| &*row.resource != LOCKS);
        let since = oldest.and_then(|row| row.waiting.iter().map(|waiter| waiter.since).min());
        let mut totals = Totals {
            requests: state.counts().waiting,
            longest_ms: since.map_or(0, |since| now.since(since)),
        };
        let (waits, mut sessions) = (self.table.lock().waits(None, now), HashSet::new());
        for wait in waits.iter().flatten() {
            // Only a database's session has an id, and is listed with each of its blockers.
            if let Some(waiter) = &wait.waiter
                && (waiter.id == 0 || sessions.insert((&wait.resource, waiter.id)))
            {
                totals.requests += 1;
                totals.longest_ms = totals.longest_ms.max(waiter.waiting_for_ms);
            }
        }
        totals
    }

    pub(crate) fn counts(&self, now: Timestamp) -> WaitCounts {
        let (table, mut counts) = (self.table.lock(), WaitCounts::default());
        for report in latest(&table.reports, now, DATABASE_WAITS_KEPT_MS) {
            for waiter in report.sessions() {
                let Some(behind) = report.blockers(waiter).map(|one| one.xid).max() else {
                    continue;
                };
                counts.sessions[2 * usize::from(waiter.xid == 0) + usize::from(behind == 0)] += 1;
                if waiter.xid == 0 && behind != 0 {
                    counts.longest_plain_ms = counts.longest_plain_ms.max(waiter.waiting_for_ms);
                }
            }
        }
        counts
    }
}
