//! Draws a transaction's timeline: one lane per branch, and the decision as a line across all
//! lanes.
//!
//! The time axis is linear until the decision and logarithmic after it, so that a second of work
//! and hours of retries fit in one picture.

use accede_explain::{text, words};
use accede_proto::v1::{
    BranchDetail, BranchTimeline, Decision, Timeline, TransactionDetail, TransactionSummary,
};
use maud::{Html, html};

use super::{duration, resource, user};

/// Minimum distance between two axis labels, as a percentage of the width.
const LABEL_SPACING: f64 = 12.0;

/// Maps milliseconds since the transaction began to a percentage of the width.
struct Scale {
    /// The time at which the axis turns logarithmic: the decision, or the end if there is no
    /// decision.
    log_from: u64,
    log_from_x: f64,
    last: u64,
}

impl Scale {
    fn of(timeline: &Timeline) -> Self {
        let log_from_x = match timeline.decided {
            None => 100.0,
            Some(0) => 0.0,
            Some(_) => 56.0,
        };
        Self {
            log_from: timeline.decided.unwrap_or(timeline.last),
            log_from_x,
            last: timeline.last,
        }
    }

    fn at(&self, ms: u64) -> f64 {
        let power = |ms: u64| (ms.saturating_sub(self.log_from) as f64).ln_1p();
        let straight = ms.min(self.log_from) as f64 / self.log_from.max(1) as f64;
        let beyond = power(ms.min(self.last)) / power(self.last.max(self.log_from + 1));
        self.log_from_x * straight + (100.0 - self.log_from_x) * beyond
    }

    /// Returns axis ticks at round times, spaced so that their labels do not overlap each other,
    /// the decision or the end.
    fn marks(&self) -> Vec<(f64, String)> {
        let round = [
            1,
            10,
            100,
            1_000,
            10_000,
            60_000,
            600_000,
            3_600_000,
            36_000_000,
            864_000_000,
        ]
        .into_iter();
        let step = round
            .clone()
            .flat_map(|ms| [ms, 2 * ms, 5 * ms])
            .find(|ms| 4 * ms >= self.log_from);
        let before = (0..4)
            .filter_map(|n| Some(n * step?))
            .filter(|ms| *ms < self.log_from);
        let before = before.map(|ms| (self.at(ms), text::duration(ms)));
        let after = round.map(|ms| {
            (
                self.at(self.log_from + ms),
                format!("+{}", text::duration(ms)),
            )
        });
        let mut marks: Vec<(f64, String)> = Vec::new();
        for (x, label) in before.chain(after) {
            let mut taken = marks.iter().map(|(x, _)| *x).chain([self.log_from_x, 94.0]);
            if taken.all(|other| (other - x).abs() >= LABEL_SPACING) {
                marks.push((x, label));
            }
        }
        marks
    }

    /// Draws a bar for a time span. It has a minimum width, so that even an instant is visible.
    fn bar(&self, class: &str, from: Option<u64>, to: Option<u64>) -> Html {
        html! {
            @if let Some(from) = from.map(|ms| self.at(ms)) {
                @let width = (self.at(to.unwrap_or(self.last)) - from).max(0.6);
                rect class=(class) x=(percent(from)) width=(percent(width)) y="17" height="12" rx="2" {}
            }
        }
    }
}

fn percent(x: f64) -> String {
    format!("{x:.1}%")
}

pub(crate) fn section(
    timeline: &Timeline,
    summary: &TransactionSummary,
    detail: &TransactionDetail,
) -> Html {
    let waits = detail.database_waits.iter().flat_map(|all| &all.waits);
    let own = waits
        .flat_map(|wait| &wait.waiter)
        .filter(|waiter| waiter.xid == summary.xid);
    let waiting_for = own.map(|waiter| waiter.waiting_for_ms).max();
    let waits_since = waiting_for.map(|ms| timeline.last.saturating_sub(ms));
    let scale = Scale::of(timeline);
    let (marks, decision) = (scale.marks(), words::decision_word(summary.decision()));
    let line = |class: &str, x| html! { line class=(class) x1=(percent(x)) x2=(percent(x)) y1="0" y2="100%" {} };
    let grid = html! {
        @for (x, _) in &marks { (line("grid", *x)) }
        @if timeline.decided.is_some() { (line("decided", scale.log_from_x)) }
    };
    html! {
        section #course class=[decision] {
            h2 { "Timeline" }
            table.lanes {
                tr.scale aria-hidden="true" { td {} td { svg {
                    @for (x, label) in &marks { text x=(percent(*x)) y="16" { (label) } }
                    @if let Some((at, word)) = timeline.decided.zip(decision) {
                        text.label x=(percent(scale.log_from_x)) y="16" { (word.replace('-', " ")) }
                        text.label.last x="100%" y="16" { "+" (duration(scale.last.saturating_sub(at))) }
                    } @else { text.label.last x="100%" y="16" { (duration(scale.last)) } }
                } } td {} }
                tr {
                    th scope="row" { b { (user(&summary.name)) } }
                    td aria-hidden="true" { svg { (grid) (scale.bar("work", Some(0), timeline.decided.or(waits_since))) (scale.bar("wait", waits_since, None)) } }
                    td { @match (timeline.decided, decision) {
                        (Some(at), _) => { "decided after " (duration(at)) }
                        (None, Some(_)) => "decided by a version that did not record times",
                        (None, None) => { "not decided" @if let Some(ms) = waiting_for { ", waiting for " (duration(ms)) } }
                    } }
                }
                @for (branch, times) in detail.branches.iter().zip(&timeline.branches) { tr {
                    th scope="row" {
                        b { (branch.branch) } " "
                        @if branch.step.is_empty() { (resource(&branch.resource)) } @else { (user(&branch.step)) }
                        " " span.soft { (words::branch_mode(branch)) " " (user(&branch.agent)) }
                    }
                    td aria-hidden="true" { svg { (grid) (lane(&scale, timeline.decided, branch, times)) } }
                    td { (result(summary.decision(), timeline.decided, branch, times)) }
                } }
            }
            (legend())
        }
    }
}

fn lane(
    scale: &Scale,
    decided: Option<u64>,
    branch: &BranchDetail,
    times: &BranchTimeline,
) -> Html {
    let first = |times: [Option<u64>; 3]| times.into_iter().flatten().min();
    let owed = decided.filter(|at| times.over.is_none_or(|over| over > *at));
    html! {
        (scale.bar("wait", times.queued, times.joined))
        (scale.bar("hold", times.done, first([decided, times.over, None])))
        (scale.bar(if branch.status == "stuck" { "owed" } else { "finishing" }, owed, times.over))
        (scale.bar("work", times.joined, first([times.done, decided, times.over])))
        @for at in &times.failed { svg x=(percent(scale.at(*at))) y="5" { path.fail d="M-5,0 5,10 M-5,10 5,0" {} } }
        @if let Some(over) = times.over { circle.end cx=(percent(scale.at(over))) cy="23" r="5.5" {} }
    }
}

/// Summarizes a branch's waits and outcome as text for its row in the timeline.
fn result(
    decision: Decision,
    decided: Option<u64>,
    branch: &BranchDetail,
    times: &BranchTimeline,
) -> Html {
    let between = |from: Option<u64>, to: Option<u64>| to?.checked_sub(from?).map(duration);
    html! {
        @if let Some(time) = between(times.queued, times.joined) { "waited " (time) " for row locks, " }
        @match (branch.status.as_str(), decision) {
            ("stuck", _) => span.st.stuck { "stuck" },
            ("finished", Decision::RollBack) => "undone",
            ("registered", Decision::Unspecified) => "working",
            _ => (words::branch_status(branch)),
        }
        @if let Some(time) = between(decided, times.over) { " in " (time) }
        @if !times.failed.is_empty() {
            details {
                summary { (text::count(branch.attempt.into(), "attempt")) }
                "Last failure: " (user(&times.last_failure))
            }
        }
    }
}

fn legend() -> Html {
    let bars = [
        ("wait", "waiting"),
        ("work", "working"),
        ("hold", "done, waiting for the decision"),
        ("finishing", "phase two"),
    ];
    html! {
        p.legend aria-hidden="true" {
            @for (class, meaning) in bars {
                span { svg { rect class=(class) x="1" y="1" width="24" height="10" rx="2" {} } (meaning) }
            }
            span { svg { path.fail d="M12,1 22,11 M12,11 22,1" {} } "an attempt failed" }
            span { svg { circle.end cx="18" cy="6" r="5" {} } "ended" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_scale_is_monotonic_and_stays_within_the_width() {
        let times = [0, 1, 7, 1_840, 86_400_000, u32::MAX.into()];
        for decided in times.map(Some).into_iter().chain([None]) {
            for last in times {
                let scale = Scale::of(&Timeline {
                    decided,
                    last,
                    ..Timeline::default()
                });
                let places = times.map(|ms| scale.at(ms));
                assert!(
                    places.is_sorted() && places.iter().all(|x| (0.0..=100.0).contains(x)),
                    "{places:?}"
                );
                assert!(
                    scale
                        .marks()
                        .is_sorted_by(|a, b| b.0 - a.0 >= LABEL_SPACING)
                );
            }
        }
    }
}
