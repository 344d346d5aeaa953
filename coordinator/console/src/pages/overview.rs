//! The overview page: problems that need an operator first, then current activity.

use accede_explain::{instances::is_on_store, text, words};
use accede_proto::v1::{Alarm, CoordinatorStatus, Empty, Figures, Search, Situation, Status};
use maud::{Html, html};

use super::{PageResult, participants, transactions::OPEN};
use crate::{
    frame::{Page, STUCK},
    limits::OVERVIEW_ROWS,
    parts::{self, chart::Chart, duration, number, situation, user},
    visit::Visit,
};

const CHARTS: [Chart; 4] = [
    Chart {
        id: "committed",
        title: "Committed",
        unit: "per second",
        value: |step| rate(step.committed, step),
    },
    Chart {
        id: "rolled-back",
        title: "Rolled back",
        unit: "per second",
        value: |step| rate(step.rolled_back, step),
    },
    Chart {
        id: "waiting",
        title: "Waits",
        unit: "requests",
        value: |step| step.waiting_requests * 1_000,
    },
    Chart {
        id: "disk",
        title: "Fsync latency",
        unit: "ms",
        value: |step| step.forced_write_us,
    },
];

fn rate(count: u64, step: &Figures) -> u64 {
    count * 1_000_000 / u64::from(step.duration_ms.max(1))
}

pub(super) async fn page(visit: &Visit) -> PageResult {
    let oldest = |stuck: bool| {
        let statuses = OPEN
            .into_iter()
            .filter(|status| (*status == Status::Stuck) == stuck);
        visit.search(Search {
            statuses: statuses.map(i32::from).collect(),
            limit: OVERVIEW_ROWS,
            ..Search::default()
        })
    };
    let overview = async { visit.insight().get_overview(visit.call(Empty {})).await };
    let (overview, mut status, stuck, open) =
        tokio::try_join!(overview, visit.status(), oldest(true), oldest(false))?;
    let overview = overview.into_inner();
    participants::sort_problems_first(&mut status.resources);
    let mut charts = CHARTS;
    if is_on_store(&status) {
        let [.., writes] = &mut charts;
        writes.title = "Store latency";
    }
    let unserved = status.resources.iter().filter(|it| it.attached_agents == 0);
    let unserved_orders: u64 = unserved.map(|it| u64::from(it.waiting_orders)).sum();
    let is_calm = overview.alarms.is_empty()
        && status.warnings.is_empty()
        && status.waiting_requests + unserved_orders == 0;
    let body = html! {
        h1 #title { "Overview" }
        @if !stuck.transactions.is_empty() { (stuck_section(&stuck.transactions, &status)) }
        @else if is_calm { p #calm.st.committed { "Nothing needs attention." } }
        @for one in &overview.alarms { (alarm(one)) }
        @if !status.warnings.is_empty() {
            section #warnings.alarm.warning { @for warning in &status.warnings { p { (parts::sentence(warning)) } } }
        }
        @if status.waiting_requests > 0 {
            p #blocked { a href="/console/locks" { (text::count(status.waiting_requests, "waiting request")) } }
        }
        @if unserved_orders > 0 {
            p #unserved { a href="/console/tx?waits-for=agent" { (text::count(unserved_orders, "order")) " for which no agent is attached" } }
        }
        @for chart in &charts { (chart.draw(&overview.history)) }
        section #open.most {
            h2 { "Open transactions, oldest first" }
            p.counts {
                @for one in OPEN.into_iter().filter(|one| count(&status, *one) > 0) {
                    a href={ "/console/tx?status=" (words::status_word(one)) } {
                        strong { (number(count(&status, one))) } " " (parts::status(one))
                    }
                }
            }
            (situation::table(&open.transactions, "No transaction is in progress."))
            p { a href="/console/tx" { "All transactions" } }
        }
        section #resources.rest {
            h2 { "Participants" }
            (participants::resources(status.resources.iter().take(OVERVIEW_ROWS as usize)))
            @if status.resources.len() > OVERVIEW_ROWS as usize { p { a href="/console/participants" { "All participants" } } }
        }
    };
    Ok(Page::live("Overview", body))
}

pub(super) fn count(all: &CoordinatorStatus, status: Status) -> u64 {
    all.transactions
        .get(&words::status_word(status).replace('-', "_"))
        .copied()
        .unwrap_or(0)
}

fn stuck_section(stuck: &[Situation], status: &CoordinatorStatus) -> Html {
    let all = count(status, Status::Stuck).max(stuck.len() as u64);
    html! {
        section #needs.alarm {
            h2 { (text::count(all, "transaction")) (if all == 1 { " needs" } else { " need" }) " manual repair" }
            ul { @for one in stuck { @if let Some(summary) = &one.summary {
                li {
                    (parts::xid(summary.xid)) " " b { (user(&summary.name)) } " began " (duration(summary.age_ms)) " ago"
                    @if one.row_locks > 0 { " and holds " (text::count(one.row_locks, "row lock")) }
                    ". At " b { (user(&one.resource)) } ": " (user(&one.problem))
                }
            } } }
            @if all > stuck.len() as u64 { p { a href=(STUCK) { "All stuck transactions" } } }
        }
    }
}

fn alarm(alarm: &Alarm) -> Html {
    html! {
        section.alarm.warning[!alarm.critical] id=(alarm.name) {
            h2 { (alarm.summary) }
            a href=(alarm.page) { (alarm.name) } ", for " (duration(alarm.for_ms)) ". "
            @if !alarm.action.is_empty() { "What to do: " (alarm.action) "." }
        }
    }
}
