//! The statements that wait for the transactions whose undecided rows match their search, and the
//! commits that do so after such a statement has gone on.
//!
//! A search never ends a deadlock by failing: it stops waiting for the writers that wait for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use accede_core::{
    Decision, Resource, Status, Timestamp, Transaction, Xid, turn_queues::Transactions as _,
};
use accede_proto::{
    v1::{AwaitedWriters, DatabaseSession, DatabaseWait},
    waits::SEARCHING,
};
use tokio::sync::Notify;

use super::turns::{Turns, View};

/// The searcher's XID or 0, and a number that is unique in this process.
pub(crate) type SearchId = (u64, u64);

pub(crate) struct Search {
    pub(crate) resource: Resource,
    pub(crate) table: String,
    /// Those that it still waits for.
    pub(crate) writers: Vec<Xid>,
    pub(crate) until_undone: bool,
    pub(crate) holds_local_locks: bool,
    pub(crate) since: Timestamp,
    /// Asks for a [review](Searches::review).
    pub(crate) wake: Arc<Notify>,
    pub(crate) outcome: AwaitedWriters,
}

#[derive(Default)]
pub(super) struct Searches {
    waiting: BTreeMap<SearchId, Search>,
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

fn progress(transaction: &Transaction, resource: &Resource) -> Progress {
    let mut branches = transaction.branches().iter();
    match (transaction.decision(), transaction.status()) {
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
    pub(super) fn begin(&mut self, id: SearchId, search: Search) {
        self.waiting.insert(id, search);
    }

    /// Follows a writer's decision, or the end of its rollback.
    pub(super) fn wake(&self, writer: Xid) {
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

    /// Ends a wait and returns its outcome, if it `is_overdue` or has nothing more to wait for. `was_undone`
    /// tells of the transactions that the state has forgotten.
    pub(super) fn review(
        &mut self,
        id: SearchId,
        (view, turns): (&View<'_>, &Turns),
        was_undone: impl Fn(Xid) -> bool,
        is_overdue: bool,
    ) -> Option<AwaitedWriters> {
        let mut search = self.waiting.remove(&id)?;
        let searcher = Xid::new(id.0);
        let (mut must_end, mut explored) = (self.obstructing.remove(&id), BTreeSet::new());
        let outcome = &mut search.outcome;
        (outcome.undecided, outcome.rolling_back) = (Vec::new(), Vec::new());
        search.writers.retain(|&writer| {
            let progress = match view.state.transaction(writer) {
                Some(transaction) => progress(transaction, &search.resource),
                None if was_undone(writer) => Progress::Undone,
                None => Progress::Committed,
            };
            let mut is_in_cycle =
                |searcher| self.reaches(writer, searcher, (view, turns), &mut explored);
            let (list, goes_on) = match progress {
                Progress::Committed => return false,
                Progress::Undecided if searcher.is_some_and(&mut is_in_cycle) => {
                    (&mut outcome.in_cycle, false)
                }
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
        if must_end || is_overdue || outcome.is_searcher_decided || search.writers.is_empty() {
            return Some(search.outcome);
        }
        self.waiting.insert(id, search);
        None
    }

    /// Whether `writer` waits for `searcher`, directly or not. `explored` has those known not to.
    fn reaches(
        &self,
        writer: Xid,
        searcher: Xid,
        (view, turns): (&View<'_>, &Turns),
        explored: &mut BTreeSet<Xid>,
    ) -> bool {
        let (mut open, mut seen) = (vec![writer], BTreeSet::new());
        while let Some(xid) = open.pop() {
            if xid == searcher {
                return true;
            }
            if !explored.contains(&xid) && seen.insert(xid) {
                open.extend(self.of(xid).flat_map(|search| &search.writers));
                open.extend(turns.ahead_of(xid).chain(view.waits_for(xid)));
            }
        }
        explored.extend(seen);
        false
    }

    fn of(&self, searcher: Xid) -> impl Iterator<Item = &Search> {
        let own = self
            .waiting
            .range((searcher.get(), 0)..=(searcher.get(), u64::MAX));
        own.map(|(_, search)| search)
    }

    /// The resource in which a transaction's search waits, and a writer that it waits for.
    pub(super) fn first_wait(&self, xid: Xid) -> Option<(Resource, u64)> {
        let search = self.of(xid).next()?;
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
            })
        };
        self.waiting.iter().filter_map(describe).collect()
    }
}
