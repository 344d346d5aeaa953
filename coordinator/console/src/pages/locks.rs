//! The row locks page, which shows blocking transactions. The coordinator refuses requests that
//! would form a cycle, so a nested list is enough.

use std::collections::{BTreeMap, BTreeSet};

use accede_explain::{text, waits};
use accede_proto::{
    v1::{DatabaseSession, DatabaseWaits, Empty, RowLockStatus, Situation, Waits},
    waits::is_at_coordinator,
};
use maud::{Html, html};

use super::PageResult;
use crate::{
    frame::Page,
    parts::{self, duration, number, situation, user},
    visit::Visit,
};

pub(super) async fn page(visit: &Visit) -> PageResult {
    let mut waits = visit
        .insight()
        .list_waits(visit.call(Empty {}))
        .await?
        .into_inner();
    let mut others = waits.database_waits.take().unwrap_or_default();
    waits::name_rows(&mut others, visit.console.options.name_row);
    let body = html! {
        h1 #title { "Row locks" }
        ul #facts.facts {
            li { (text::count(waits.row_locks, "locked row")) }
            li { a href="/console/tx?waits-for=row-lock" { (text::count(waits.waiting_requests, "waiting request")) } }
        }
        @if waits.waiting_requests == 0 { p #calm.soft { "No request is waiting." } }
        @if !waits.rows.is_empty() { section #waits {
            h2 { "Blocking transactions" }
            (Tree::new(&waits, visit.console.options.name_row).draw())
            @if waits.more { p.soft { "More rows have waiters. These have the longest waits." } }
        } }
        @if !others.waits.is_empty() { (other_waits(&others, &waits.transactions)) }
    };
    Ok(Page::live("Row locks", body))
}

/// The waits for anything but a row lock. They can form a cycle, so they get a table.
fn other_waits(all: &DatabaseWaits, known: &[Situation]) -> Html {
    let who = |session: &DatabaseSession| {
        let mut summaries = known.iter().filter_map(|one| one.summary.as_ref());
        let summary = summaries.find(|summary| summary.xid == session.xid);
        html! {
            @if session.xid == 0 { (user(&waits::session(session))) } @else {
                (parts::xid(session.xid)) " " (user(summary.map_or("", |summary| &summary.name)))
                @if !is_at_coordinator(&session.state) {
                    span.soft { @if session.pid == 0 { " prepared" } @else { " session " (session.pid) } }
                }
            }
        }
    };
    let rows = all.waits.iter().filter_map(|wait| {
        let waiter = wait.waiter.as_ref()?;
        Some([
            who(waiter),
            html! { (user(&waiter.lock)) " in " (parts::resource(&wait.resource)) },
            (wait.blocker.as_ref()).map_or_else(|| user(&waits::blocker(wait)), who),
            duration(waiter.waiting_for_ms),
        ])
    });
    let heads = ["Waiter", "Waits for", "Behind", "#Waiting"];
    html! {
        section #database-waits {
            h2 { "Queues, searches and database locks" }
            (parts::table(heads, rows, ""))
            @if all.more > 0 { p.soft { "There are " (number(all.more)) " more. These are the longest." } }
        }
    }
}

struct Tree<'a> {
    /// For each blocking transaction, the rows on which it makes other transactions wait, each with
    /// the number of waiters that the response omitted. Entries are removed as they are drawn, so
    /// that nothing is drawn twice.
    held: BTreeMap<u64, Vec<(&'a RowLockStatus, u64)>>,
    waiters: BTreeSet<u64>,
    known: BTreeMap<u64, &'a Situation>,
    name_row: fn(&[u8]) -> String,
}

impl<'a> Tree<'a> {
    fn new(waits: &'a Waits, name_row: fn(&[u8]) -> String) -> Self {
        let (mut held, mut waiters) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
        for (row, more) in waits
            .rows
            .iter()
            .filter_map(|one| Some((one.row.as_ref()?, one.more_waiting)))
        {
            let mut queue = row.waiting.iter().map(|waiter| waiter.xid);
            let mut ahead: BTreeSet<u64> = row.holders.iter().map(|holder| holder.xid).collect();
            if ahead.is_empty() {
                // The row has no holder, so the blocker is the first request in its queue, which is
                // itself waiting for another row.
                ahead.extend(queue.next());
            }
            for xid in ahead
                .into_iter()
                .filter(|xid| queue.clone().any(|waiter| waiter != *xid))
            {
                held.entry(xid).or_default().push((row, more));
            }
            waiters.extend(queue);
        }
        let known = waits
            .transactions
            .iter()
            .filter_map(|one| Some((one.summary.as_ref()?.xid, one)));
        Self {
            held,
            waiters,
            known: known.collect(),
            name_row,
        }
    }

    fn draw(mut self) -> Html {
        let mut holders: Vec<u64> = self.held.keys().copied().collect();
        holders.sort_by_key(|xid| self.waiters.contains(xid));
        html! {
            ul.waits { @for xid in holders { @if self.held.contains_key(&xid) { li {
                .what {
                    (self.who(xid))
                    @if let Some(one) = self.known.get(&xid) { @if let Some(summary) = &one.summary {
                        span { (parts::status(summary.status())) ", waiting for " (situation::waits_for(one)) }
                        span.num { (duration(summary.age_ms)) " old" }
                    } }
                }
                (self.behind(xid))
            } } } }
        }
    }

    fn behind(&mut self, holder: u64) -> Html {
        html! {
            @if let Some(rows) = self.held.remove(&holder) { ul { @for (row, more) in rows {
                @let place = html! { (user(&(self.name_row)(&row.key))) " in " (user(&row.resource)) };
                @for waiter in row.waiting.iter().filter(|waiter| waiter.xid != holder) { li {
                    .what { (self.who(waiter.xid)) span { (place) } span.num { "waiting " (duration(waiter.waiting_for_ms)) } }
                    (self.behind(waiter.xid))
                } }
                @if more > 0 { li { (number(more)) " more waiting for " (place) } }
            } } }
        }
    }

    fn who(&self, xid: u64) -> Html {
        let summary = self.known.get(&xid).and_then(|one| one.summary.as_ref());
        html! { span { (parts::xid(xid)) " " (user(summary.map_or("", |summary| &summary.name))) } }
    }
}
