//! Tracks how long messages have waited, in the coordinator and in the databases that relays report
//! on.

use std::collections::BTreeMap;

use accede_core::{State, Subscription};
use accede_proto::v1::MessagesSeen;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    clock::{self, Moment},
    limits::{OUTBOX_REPORT_STALE, OUTBOX_REPORTS},
};

/// The age of the oldest message that waits for a subscription; 0 if there is none.
pub(crate) fn oldest_ms(state: &State, subscription: &Subscription, now: Moment) -> u64 {
    let oldest = subscription.oldest().and_then(|xid| state.transaction(xid));
    oldest.map_or(0, |transaction| now.age(transaction))
}

/// The latest report of each database's relay. Reports are not written to the replicated log,
/// because relays repeat them.
#[derive(Default)]
pub(crate) struct Outboxes(Mutex<BTreeMap<String, (Instant, MessagesSeen)>>);

impl Outboxes {
    pub(crate) fn note(&self, seen: MessagesSeen) {
        let mut all = self.0.lock();
        all.remove(&seen.database);
        if all.len() == OUTBOX_REPORTS {
            all.retain(|_, (at, _)| is_fresh(*at));
        }
        if all.len() < OUTBOX_REPORTS {
            all.insert(seen.database.clone(), (clock::now(), seen));
        }
    }

    /// The databases that have pending messages or need a relay. A relay's time without a report
    /// counts from `leads_since` at the earliest, because before that it reported to another
    /// leader.
    pub(crate) fn all(&self, state: &State, leads_since: Instant) -> Vec<MessagesSeen> {
        let mut all: BTreeMap<_, _> = self
            .pending()
            .into_iter()
            .map(|seen| (seen.database.clone(), seen))
            .collect();
        let reports = self.0.lock();
        for database in state.relayed() {
            let last_report = reports
                .get(&**database)
                .map_or(leads_since, |(at, _)| leads_since.max(*at));
            let seen = all.entry(database.to_string()).or_default();
            seen.database = database.to_string();
            seen.needs_relay = true;
            seen.silent_ms = clock::millis(clock::now() - last_report);
        }
        all.into_values().collect()
    }

    /// Returns the relays' reports that show pending messages. The messages' ages keep growing if a
    /// relay stops reporting, so that the backlog alert fires.
    fn pending(&self) -> Vec<MessagesSeen> {
        let all = self.0.lock();
        let fresh = all
            .values()
            .filter(|(at, seen)| seen.oldest_ms > 0 && is_fresh(*at));
        let aged = fresh.map(|(at, seen)| MessagesSeen {
            oldest_ms: seen
                .oldest_ms
                .saturating_add(clock::millis(clock::now() - *at)),
            silent_ms: 0,
            ..seen.clone()
        });
        aged.collect()
    }

    /// The age of the oldest waiting message, in any database or in the coordinator.
    pub(crate) fn oldest_anywhere_ms(&self, state: &State, now: Moment) -> u64 {
        let here = state
            .subscriptions()
            .map(|(_, _, subscription)| oldest_ms(state, subscription, now));
        let there = self.pending().into_iter().map(|seen| seen.oldest_ms);
        here.chain(there).max().unwrap_or_default()
    }
}

fn is_fresh(reported_at: Instant) -> bool {
    clock::now() - reported_at < OUTBOX_REPORT_STALE
}
