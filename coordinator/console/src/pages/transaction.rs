//! The page of one transaction: the reason for its status, its timeline and the available repairs.

use accede_explain::{text, waits, why::why, words};
use accede_proto::{
    Xid,
    v1::{GetTransactionRequest, Status, Timeline, TransactionDetail, TransactionSummary},
};
use maud::{Html, html};

use super::{PageResult, Rights};
use crate::{
    frame::Page,
    limits::OVERVIEW_ROWS,
    parts::{self, lanes, saga, user, visible},
    repair, roll_back,
    visit::Visit,
};

pub(super) async fn page(visit: &Visit, xid: &str, rights: Rights) -> PageResult {
    let xid = xid
        .parse::<Xid>()
        .map_err(|error| tonic::Status::invalid_argument(error.to_string()))?;
    let request = visit.call(GetTransactionRequest { xid: xid.as_u64() });
    let mut timeline = visit.insight().get_timeline(request).await?.into_inner();
    let mut detail = timeline.detail.take().unwrap_or_default();
    if let Some(all) = &mut detail.database_waits {
        waits::name_rows(all, visit.console.options.name_row);
    }
    let summary = detail.summary.clone().unwrap_or_default();
    let has_ended = matches!(summary.status(), Status::Committed | Status::RolledBack);
    let record = repair::Record::of(visit);
    let body = html! {
        h1 #title { (user(&summary.name)) " " span.xid.soft { (xid) } }
        (facts(&timeline, &summary, &detail))
        section #why.alarm[summary.status() == Status::Stuck] {
            h2 { (if has_ended { "How it ended" } else { "Why it has not ended" }) }
            @for sentence in sentences(detail.clone()) { p.why { (parts::sentence(&sentence)) } }
        }
        @if !timeline.steps.is_empty() { (saga::section(&timeline.steps, &summary, &detail.branches)) }
        (lanes::section(&timeline, &summary, &detail))
        @for branch in &detail.branches { (repair::section(&summary, branch, rights, &record)) }
        @if summary.status() == Status::Active { (roll_back::section(summary.xid, rights, &record)) }
    };
    let title = format!(
        "{}, {}",
        visible(&summary.name),
        words::status_word(summary.status())
    );
    Ok(Page {
        is_live: !has_ended,
        ..Page::live(&title, body)
    })
}

/// Returns the sentences of `accede tx why`, without the changed rows, which are shown next to the
/// repair form.
fn sentences(mut detail: TransactionDetail) -> Vec<String> {
    for problem in detail
        .branches
        .iter_mut()
        .flat_map(|branch| &mut branch.problem)
    {
        problem.difference.clear();
        problem.repair_statement.clear();
    }
    why(&detail).sentences
}

fn facts(timeline: &Timeline, summary: &TransactionSummary, detail: &TransactionDetail) -> Html {
    let row_locks = detail
        .branches
        .iter()
        .map(|branch| u64::from(branch.row_locks))
        .sum();
    let ahead = detail
        .waiting
        .iter()
        .flat_map(|request| request.blocked_by.iter().copied());
    let ahead = ahead.chain(detail.branches.iter().map(|branch| branch.held_back_by));
    let in_databases = detail.database_waits.iter().flat_map(|all| &all.waits);
    let in_databases = in_databases.filter_map(|wait| Some(wait.blocker.as_ref()?.xid));
    let ahead = ahead.chain(in_databases.filter(|xid| *xid != summary.xid));
    let began = text::wall_time(summary.began_wall_ms);
    html! {
        ul #facts.facts {
            li { (parts::status(summary.status())) }
            li { "began " time datetime=(began.replace(" UTC", "Z").replace(' ', "T")) { (began) } }
            @if let Some(after) = timeline.decided { li { "decided " (text::wall_time(summary.began_wall_ms + after)) } }
            @if !timeline.client.is_empty() { li { "by " (user(&timeline.client)) } }
            @if detail.parent != 0 { li { "inside " (parts::xid(detail.parent)) } }
            @for other in ahead.filter(|xid| *xid != 0).take(OVERVIEW_ROWS as usize) { li { "behind " (parts::xid(other)) } }
            @if row_locks > 0 { li { "holds " (text::count(row_locks, "row lock")) } }
            @if timeline.holds_up > 0 {
                li { a href="/console/locks" { "blocks " (text::count(timeline.holds_up, "request")) } }
            }
            @if !timeline.trace_id.is_empty() { li {
                "trace " a.xid href=[Some(&timeline.trace_url).filter(|url| !url.is_empty())] { (timeline.trace_id) }
            } }
        }
    }
}
