//! The statements that wait for the transactions whose undecided rows match their search, and the
//! commits that do so after such a statement has gone on.
//!
//! A search never ends a deadlock by failing: it stops waiting for the writers that wait for it.

mod spacing;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use accede_core::{
    Decision, Resource, Status, Timestamp, Transaction, Xid, turn_queues::Transactions as _,
};
use accede_proto::{
    v1::{AwaitedWriters, DatabaseSession, DatabaseWait},
    waits::SEARCHING,
};
use tokio::sync::Notify;

pub(crate) use self::spacing::Place;
use super::{
    pools::Pools,
    turns::{Turns, View},
};
use crate::{limits::TURN_REVIEW, written_tables::hides_rows};

/// The searcher's XID or 0, and a number that is unique in this process.
pub(crate) type SearchId = (u64, u64);

pub(crate) struct Search {
    pub(crate) resource: Resource,
    pub(crate) table: String,
    /// Those that it still waits for.
    pub(crate) writers: Vec<Xid>,
    pub(crate) until_undone: bool,
    pub(crate) until_visible: bool,
    pub(crate) holds_local_locks: bool,
    /// The database's process for an ordinary searcher, or 0.
    pub(crate) pid: u32,
    pub(crate) since: Timestamp,
    pub(crate) place: Option<Place>,
    /// It waits only for the searches ahead of it.
    pub(crate) is_ready: bool,
    /// Asks for a [review](Searches::review).
    pub(crate) wake: Arc<Notify>,
    pub(crate) outcome: AwaitedWriters,
}

/// How far a search's wait has got.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    InTime,
    /// Only the searches ahead of it may still delay it.
    Overdue,
    Over,
}

#[derive(Default)]
pub(super) struct Searches {
    waiting: BTreeMap<SearchId, Search>,
    subjects: spacing::Subjects,
    departed: BTreeMap<SearchId, spacing::Departure>,
    /// The searches whose locks may be in the way of a writer.
    obstructing: BTreeSet<SearchId>,
}

/// How far a writer has got.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Undecided,
    Committed,
    RollingBack,
    /// Only an operator can complete the rollback.
    Stuck,
    Undone,
}

fn progress(transaction: &Transaction, resource: &Resource, is_hidden: bool) -> Progress {
    let mut branches = transaction.branches().iter();
    match (transaction.decision(), transaction.status()) {
        (Some(Decision::RollBack), _) if is_hidden => Progress::Undone,
        _ if is_hidden && hides_rows(transaction, resource) => Progress::Undecided,
        _ if is_hidden => Progress::Committed,
        (None, _) => Progress::Undecided,
        (Some(Decision::Commit), _) => Progress::Committed,
        _ if branches.all(|it| it.resource() != resource || it.row_locks() == 0) => {
            Progress::Undone
        }
        (_, Status::Stuck(_)) => Progress::Stuck,
        _ => Progress::RollingBack,
    }
}

impl Searches {
    pub(super) fn begin(&mut self, id: SearchId, mut search: Search) {
        self.enqueue(id.0, &mut search);
        self.waiting.insert(id, search);
    }

    /// Follows a writer's decision, or the end of its rollback.
    pub(super) fn wake(&mut self, writer: Xid) {
        self.end_head_starts(writer, |_| true);
        let is_concerned = |(id, search): &(&SearchId, &Search)| {
            id.0 == writer.get() || search.writers.contains(&writer)
        };
        for (_, search) in self.waiting.iter().filter(is_concerned) {
            search.wake.notify_one();
        }
    }

    pub(super) fn note_blocked(&mut self, writer: Xid) {
        for (id, search) in &self.waiting {
            if search.holds_local_locks && search.writers.contains(&writer) {
                self.obstructing.insert(*id);
                search.wake.notify_one();
            }
        }
    }

    /// Ends a wait and returns its outcome, or else returns when to review it again. `was_undone` tells of
    /// the transactions that the state has forgotten.
    pub(super) fn review(
        &mut self,
        id: SearchId,
        (view, turns, pools): (&View<'_>, &Turns, &Pools),
        was_undone: impl Fn(Xid) -> bool,
        (stage, now): (Stage, Timestamp),
    ) -> Result<AwaitedWriters, Duration> {
        let mut search = self.waiting.remove(&id).ok_or(TURN_REVIEW)?;
        let is_hidden = search.until_visible;
        let progress_of = |writer, resource: &Resource| match view.state.transaction(writer) {
            Some(transaction) => progress(transaction, resource, is_hidden),
            None if was_undone(writer) => Progress::Undone,
            None => Progress::Committed,
        };
        let searcher = Xid::new(id.0);
        let (mut must_end, mut explored) = (self.obstructing.remove(&id), BTreeSet::new());
        let own = (searcher, (&search.resource, search.pid));
        let outcome = &mut search.outcome;
        (outcome.undecided, outcome.rolling_back) = (Vec::new(), Vec::new());
        search.writers.retain(|&writer| {
            let progress = progress_of(writer, &search.resource);
            let mut is_in_cycle = || {
                (searcher.is_some() || search.pid != 0)
                    && self.reaches(writer, own, (view, turns, pools), (&mut explored, now))
            };
            let (list, goes_on) = match progress {
                Progress::Committed => return false,
                Progress::Undecided if is_in_cycle() => (&mut outcome.in_cycle, false),
                Progress::Undecided => (&mut outcome.undecided, true),
                Progress::RollingBack | Progress::Stuck => (&mut outcome.rolling_back, true),
                Progress::Undone => (&mut outcome.undone, false),
            };
            list.push(writer.get());
            must_end |= progress == Progress::Stuck
                || progress != Progress::Undecided && !search.until_undone;
            goes_on
        });
        outcome.is_searcher_decided = searcher.is_some_and(|xid| view.is_decided(xid));
        must_end |= outcome.is_searcher_decided || stage == Stage::Over;
        let is_overdue = stage != Stage::InTime;
        // A search whose queue has moved asks again.
        let gives_up = is_overdue && !search.outcome.is_overtaken;
        let goes_on = |place: &&Place| search.writers.is_empty() || gives_up && place.is_last_wait;
        let place = search.place.as_ref().filter(goes_on);
        let has_ended = |writer| {
            let progress = progress_of(writer, &search.resource);
            matches!(progress, Progress::Committed | Progress::Undone)
        };
        let delay = match place {
            _ if must_end => Duration::ZERO,
            Some(place) => Duration::from_millis(self.delay((id, &search, place), has_ended, now)),
            None if is_overdue || search.writers.is_empty() => Duration::ZERO,
            // Nothing announces a cycle, or an undo that ends before its transaction.
            None => TURN_REVIEW,
        };
        if delay.is_zero() {
            if let Some(place) = place {
                self.depart(id, place.clone(), now);
            }
            return Ok(search.outcome);
        }
        search.is_ready = place.is_some();
        self.waiting.insert(id, search);
        Err(delay.min(TURN_REVIEW))
    }

    /// Whether `writer` waits for the searcher or its `session`, directly or not. `explored` has those
    /// known not to.
    fn reaches(
        &self,
        writer: Xid,
        (searcher, session): (Option<Xid>, (&Resource, u32)),
        (view, turns, pools): (&View<'_>, &Turns, &Pools),
        (explored, now): (&mut BTreeSet<Xid>, Timestamp),
    ) -> bool {
        let (mut open, mut seen) = (vec![writer], BTreeSet::new());
        while let Some(xid) = open.pop() {
            if Some(xid) == searcher {
                return true;
            }
            if explored.contains(&xid) || !seen.insert(xid) {
                continue;
            }
            open.extend(self.of(xid.get()).flat_map(|search| &search.writers));
            open.extend(turns.ahead_of(xid).chain(view.waits_for(xid)));
            // It waits for any one of a pool's users, so all of them must be searching.
            let users = pools.ahead_of(xid, now);
            if users
                .iter()
                .all(|it| Some(*it) == searcher || self.first_wait(*it).is_some())
            {
                open.extend(users);
            }
            for report in view.databases {
                for plain in report.plain_sessions_ahead_of(xid) {
                    let ahead = (&report.resource, plain.pid);
                    if plain.pid != 0 && ahead == session {
                        return true;
                    }
                    let searches = self.of(0).filter(|it| (&it.resource, it.pid) == ahead);
                    open.extend(searches.flat_map(|search| &search.writers));
                    open.extend(report.blockers(plain).filter_map(|it| Xid::new(it.xid)));
                }
            }
        }
        explored.extend(seen);
        false
    }

    fn of(&self, searcher: u64) -> impl Iterator<Item = &Search> {
        let own = self.waiting.range((searcher, 0)..=(searcher, u64::MAX));
        own.map(|(_, search)| search)
    }

    /// The writers that searches wait for.
    pub(super) fn awaited(&self) -> impl Iterator<Item = Xid> {
        self.waiting
            .values()
            .flat_map(|search| search.writers.iter().copied())
    }

    /// The resource in which a transaction's search waits, and a writer that it waits for.
    pub(super) fn first_wait(&self, xid: Xid) -> Option<(Resource, u64)> {
        let search = self.of(xid.get()).next()?;
        Some((Arc::clone(&search.resource), search.writers.first()?.get()))
    }

    /// One wait for each search, or for each that involves a transaction.
    pub(super) fn describe(&self, of: Option<Xid>, now: Timestamp) -> Vec<DatabaseWait> {
        let session = |xid| DatabaseSession {
            xid,
            state: SEARCHING.to_owned(),
            ..DatabaseSession::default()
        };
        let describe = |(&(searcher, _), search): (&SearchId, &Search)| {
            let is_shown =
                |writer: &&Xid| of.is_none_or(|xid| xid.get() == searcher || xid == **writer);
            let writer = search.writers.iter().find(is_shown)?;
            let lock = match &*search.table {
                "" => "the decision on rows that its statement may read".to_owned(),
                table => format!("the decision on rows of {table} that match its search"),
            };
            Some(DatabaseWait {
                resource: search.resource.to_string(),
                waiter: Some(DatabaseSession {
                    lock,
                    waiting_for_ms: now.since(search.since),
                    ..session(searcher)
                }),
                blocker: Some(session(writer.get())),
                ..DatabaseWait::default()
            })
        };
        self.waiting.iter().filter_map(describe).collect()
    }
}
