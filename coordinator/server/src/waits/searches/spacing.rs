//! Lets the searches that have waited for the same writer go on one after the other.
//!
//! Requests that read `max(number)` and then insert the next number seldom collide on a direct connection.
//! If they all resumed at their writer's decision, they would all take the same number. So each gets the
//! head start with which it has arrived. That ends early once it has written the table, and those behind it
//! then wait for its decision too. A search that arrives just then joins the queue of those that equal it.

use std::collections::{BTreeSet, HashMap};

use accede_core::{Resource, TableId, Timestamp, Xid};
use accede_proto::v1::AwaitWriters;

use super::{Search, SearchId, Searches};
use crate::limits::{SEARCH_HEAD_START_MS, SEARCH_REMEMBERED_MS, SEARCH_TURN_MS};

/// Identifies a search with its values.
type Subject = (Resource, u64);

/// A search's place among those that equal it, or wait for the same writers.
#[derive(Clone)]
pub(crate) struct Place {
    subject: Subject,
    /// `None` if the statement may search any table.
    table: Option<TableId>,
    arrived: Timestamp,
    /// All writers that it has waited for.
    awaited: BTreeSet<Xid>,
    /// It goes on even if writers are still undecided at its limit.
    pub(super) is_last_wait: bool,
}

impl Place {
    pub(crate) fn of(request: &AwaitWriters, resource: &Resource, now: Timestamp) -> Option<Self> {
        let (place, table) = (request.place?, &request.table);
        Some(Self {
            subject: (resource.clone(), request.search),
            table: (!table.is_empty()).then(|| TableId::new(resource, table.as_bytes())),
            arrived: Timestamp(now.0.saturating_sub(place.age_ms.into())),
            awaited: request
                .writers
                .iter()
                .copied()
                .filter_map(Xid::new)
                .collect(),
            is_last_wait: place.is_last_wait,
        })
    }

    fn shares_queue(&self, other: &Self) -> bool {
        self.subject.1 != 0 && self.subject == other.subject
            || self.table == other.table && !self.awaited.is_disjoint(&other.awaited)
    }
}

/// A search that has gone on, and has not written its table since.
pub(super) struct Departure {
    place: Place,
    at: Timestamp,
}

/// The searches that have waited lately.
#[derive(Default)]
pub(super) struct Subjects {
    known: HashMap<Subject, History>,
    cleaned: Timestamp,
}

struct History {
    table: Option<TableId>,
    waited: Timestamp,
    /// The last transaction that has written the table after this search, and when.
    written: Option<(Xid, Timestamp)>,
}

impl History {
    /// The writer whose rows a search that has just begun may have missed.
    fn recent_writer(&self, searcher: u64, now: Timestamp) -> Option<Xid> {
        let (writer, at) = self.written?;
        (writer.get() != searcher && now.since(at) < SEARCH_TURN_MS).then_some(writer)
    }
}

impl Search {
    fn wait_behind(&mut self, writer: Xid) {
        if !self.writers.contains(&writer) {
            self.writers.push(writer);
        }
        if let Some(place) = &mut self.place {
            place.awaited.insert(writer);
        }
        (self.outcome.is_overtaken, self.is_ready) = (true, false);
    }
}

impl Searches {
    /// Whether a transaction's search must wait for its turn, even if it meets no undecided row.
    pub(in crate::waits) fn must_queue(
        &self,
        searcher: u64,
        subject: &Subject,
        now: Timestamp,
    ) -> bool {
        let Some(history) = self.subjects.known.get(subject) else {
            return false;
        };
        let mut departed = self
            .departed
            .iter()
            .filter(|(_, it)| it.place.subject == *subject);
        let is_same = |search: &Search| {
            search
                .place
                .as_ref()
                .is_some_and(|it| it.subject == *subject)
        };
        !departed.clone().any(|(id, _)| id.0 == searcher)
            && (history.recent_writer(searcher, now).is_some()
                || departed.any(|(_, it)| now.since(it.at) < SEARCH_TURN_MS)
                || self.waiting.values().any(is_same))
    }

    pub(super) fn enqueue(&mut self, searcher: u64, search: &mut Search) {
        let (Some(place), now) = (&mut search.place, search.since) else {
            return;
        };
        let Subjects { known, cleaned } = &mut self.subjects;
        if now.since(*cleaned) >= SEARCH_REMEMBERED_MS {
            known.retain(|_, it| now.since(it.waited) < SEARCH_REMEMBERED_MS);
            *cleaned = now;
        }
        if place.subject.1 != 0 {
            let history = known.entry(place.subject.clone()).or_insert(History {
                table: place.table,
                waited: now,
                written: None,
            });
            if place.awaited.is_empty() {
                place.table = history.table;
            }
            history.waited = now;
            let writer = history.recent_writer(searcher, now);
            if let Some(writer) = writer.filter(|it| !search.writers.contains(it)) {
                search.wait_behind(writer);
            }
        }
        if let Some(searcher) = Xid::new(searcher) {
            self.end_head_starts(searcher, |_| true);
        }
    }

    fn leads_to_writes(&self, place: &Place) -> bool {
        (self.subjects.known.get(&place.subject)).is_some_and(|it| it.written.is_some())
    }

    /// The searches in the same queue, apart from those of one global transaction.
    fn queue_of(&mut self, (searcher, place): (u64, &Place)) -> impl Iterator<Item = &mut Search> {
        let all = self.waiting.iter_mut();
        all.filter(move |(id, search)| {
            (id.0 == 0 || id.0 != searcher)
                && (search.place.as_ref()).is_some_and(|it| it.shares_queue(place))
        })
        .map(|(_, search)| search)
    }

    fn wake_next(&mut self, behind: (u64, &Place)) {
        let queue = self.queue_of(behind);
        let ready = queue.filter(|search| search.is_ready);
        if let Some(next) = ready.min_by_key(|it| it.place.as_ref().map(|place| place.arrived)) {
            next.wake.notify_one();
        }
    }

    /// How many milliseconds a search must still stay behind others, at least. It is not among the waiting.
    pub(super) fn delay(
        &self,
        (id, search, place): (SearchId, &Search, &Place),
        has_ended: impl Fn(Xid) -> bool,
        now: Timestamp,
    ) -> u64 {
        let is_next = |other: &Search| {
            let is_ahead = |it: &Place| it.arrived < place.arrived && it.shares_queue(place);
            other.place.as_ref().is_some_and(is_ahead)
                && (other.is_ready || other.writers.iter().all(|it| has_ended(*it)))
        };
        if self.waiting.values().any(is_next) {
            return SEARCH_HEAD_START_MS;
        }
        let departures = self.departed.iter().filter(|(ahead, departure)| {
            (id.0 == 0 || ahead.0 != id.0) && departure.place.shares_queue(place)
        });
        let takes_turns = search.outcome.is_overtaken || self.leads_to_writes(place);
        let left = |(_, departure): (_, &Departure)| {
            let distance = place.arrived.since(departure.place.arrived);
            let head_start = match () {
                () if place.awaited.is_empty() => SEARCH_TURN_MS,
                () if takes_turns => distance.max(SEARCH_TURN_MS),
                () => distance,
            };
            (departure.at.plus(head_start.min(SEARCH_HEAD_START_MS))).since(now)
        };
        departures.map(left).max().unwrap_or(0)
    }

    pub(super) fn depart(&mut self, id: SearchId, place: Place, now: Timestamp) {
        self.departed
            .retain(|_, it| now.since(it.at) < SEARCH_HEAD_START_MS);
        if id.0 == 0 {
            for search in self.queue_of((0, &place)) {
                search.outcome.follows_ordinary_work = true;
            }
        }
        self.wake_next((id.0, &place));
        // Otherwise a steady stream of queries would keep each other waiting.
        if !place.awaited.is_empty() || self.leads_to_writes(&place) {
            self.departed.insert(id, Departure { place, at: now });
        }
    }

    /// Removes the departures of a transaction for which `has_ended` holds, and wakes those behind them.
    pub(super) fn end_head_starts(
        &mut self,
        searcher: Xid,
        has_ended: impl Fn(&Place) -> bool,
    ) -> Vec<Place> {
        let own = (searcher.get(), 0)..=(searcher.get(), u64::MAX);
        let ended = self.departed.extract_if(own, |_, it| has_ended(&it.place));
        let places = Vec::from_iter(ended.map(|(_, it)| it.place));
        for place in &places {
            self.wake_next((searcher.get(), place));
        }
        places
    }

    /// Follows a local commit. `tables` lists what it has written.
    pub(in crate::waits) fn note_written(
        &mut self,
        writer: Xid,
        tables: &[TableId],
        now: Timestamp,
    ) {
        let is_written = |place: &Place| place.table.is_none_or(|table| tables.contains(&table));
        for ahead in self.end_head_starts(writer, is_written) {
            if let Some(history) = self.subjects.known.get_mut(&ahead.subject) {
                history.written = Some((writer, now));
            }
            for search in self.queue_of((writer.get(), &ahead)) {
                search.wait_behind(writer);
            }
        }
    }

    pub(in crate::waits) fn has_head_start(&self, searcher: Xid) -> bool {
        let own = (searcher.get(), 0)..=(searcher.get(), u64::MAX);
        self.departed.range(own).next().is_some()
    }
}
