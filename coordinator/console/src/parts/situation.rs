//! Lists transactions along with what each is waiting for.

use accede_explain::words;
use accede_proto::v1::{Decision, Mode, Situation, WaitsFor};
use maud::{Html, html};

use super::{duration, status, user, xid};

pub(crate) fn table(all: &[Situation], if_empty: &str) -> Html {
    let rows = all.iter().filter_map(|situation| {
        let summary = situation.summary.as_ref()?;
        Some([
            xid(summary.xid),
            user(&summary.name),
            status(summary.status()),
            waits_for(situation),
            duration(summary.age_ms),
        ])
    });
    super::table(
        ["XID", "Name", "Status", "Waits for", "#Age"],
        rows,
        if_empty,
    )
}

pub(crate) fn waits_for(situation: &Situation) -> Html {
    let resource = user(&situation.resource);
    let lock = situation
        .summary
        .as_ref()
        .filter(|summary| summary.modes().any(|mode| mode == Mode::Lock));
    html! {
        @match situation.waits_for() {
            WaitsFor::Person => { "manual repair at " (resource) }
            WaitsFor::Agent => { "an agent of " (resource) ": none is attached" }
            WaitsFor::NextAttempt => {
                "attempt " (situation.attempts + 1) " at " (resource) ", in " (duration(situation.next_attempt_in_ms))
            }
            WaitsFor::RowLock => {
                @if situation.resource == words::LOCKS { "the named lock" } @else { "a row of " (resource) }
                ", behind " (xid(situation.behind))
            }
            WaitsFor::DatabaseLock => {
                "a lock in " (resource) ", behind "
                @if situation.behind == 0 { "a plain session" } @else { (xid(situation.behind)) }
            }
            WaitsFor::EarlierMessage => { "an earlier message, " (xid(situation.behind)) }
            WaitsFor::Answer => { "a response from " (resource) }
            WaitsFor::LocalCommit => { "the local commit at " (resource) }
            WaitsFor::Application => @match lock.map(|lock| lock.decision()) {
                None => "its application",
                Some(Decision::Unspecified) => "its holder to release this named lock",
                Some(_) => "the transactions under this named lock",
            },
            WaitsFor::Unspecified => @if let Some(reason) = situation.summary.as_ref().and_then(|summary| summary.reason.as_ref()) {
                span.soft { "nothing; it was rolled back because " (user(&words::roll_back_sentence(reason))) }
            },
        }
        @if !situation.problem.is_empty() { span.soft { " – " (user(&situation.problem)) } }
    }
}
