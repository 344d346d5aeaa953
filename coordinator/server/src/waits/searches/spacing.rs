//! Lets the searches that have waited for the same writer go on one after the other.
//!
//! Requests that read `max(number)` and then insert the next number seldom collide on a direct connection.
//! If they all resumed at their writer's decision, they would all take the same number. So each gets the
//! head start with which it has arrived. That ends early once it has written the table, and those behind it
//! then wait for its decision too.

use accede_core::{Resource, TableId, Timestamp, Xid};

use super::{Search, SearchId, Searches};
use crate::limits::{SEARCH_HEAD_START_MS, SEARCH_WRITE_MARGIN_MS};

/// A search's place among those that wait for the same writers.
#[derive(Clone)]
pub(crate) struct Place {
    /// `None` if the statement may search any table.
    table: Option<TableId>,
    arrived: Timestamp,
    /// All writers that it has waited for.
    awaited: Vec<Xid>,
    /// It goes on even if writers are still undecided at its limit.
    pub(super) is_last_wait: bool,
}

impl Place {
    pub(crate) fn new(
        (resource, table): (&Resource, &str),
        arrived: Timestamp,
        writers: &[Xid],
        is_last_wait: bool,
    ) -> Self {
        Self {
            table: (!table.is_empty()).then(|| TableId::new(resource, table.as_bytes())),
            arrived,
            awaited: writers.to_vec(),
            is_last_wait,
        }
    }

    fn shares_queue(&self, other: &Self) -> bool {
        self.table == other.table && self.awaited.iter().any(|it| other.awaited.contains(it))
    }
}

/// A search that has gone on, and has not written its table since.
pub(super) struct Departure {
    place: Place,
    at: Timestamp,
}

impl Searches {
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
        let margin = u64::from(search.outcome.is_overtaken) * SEARCH_WRITE_MARGIN_MS;
        let left = |(_, departure): (_, &Departure)| {
            let head_start = place.arrived.since(departure.place.arrived) + margin;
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
        self.departed.insert(id, Departure { place, at: now });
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
    pub(in crate::waits) fn note_written(&mut self, writer: Xid, tables: &[TableId]) {
        let is_written = |place: &Place| place.table.is_none_or(|table| tables.contains(&table));
        for ahead in self.end_head_starts(writer, is_written) {
            for search in self.queue_of((writer.get(), &ahead)) {
                if !search.writers.contains(&writer) {
                    search.writers.push(writer);
                }
                search
                    .place
                    .iter_mut()
                    .for_each(|it| it.awaited.push(writer));
                (search.outcome.is_overtaken, search.is_ready) = (true, false);
            }
        }
    }

    pub(in crate::waits) fn has_head_start(&self, searcher: Xid) -> bool {
        let own = (searcher.get(), 0)..=(searcher.get(), u64::MAX);
        self.departed.range(own).next().is_some()
    }
}
