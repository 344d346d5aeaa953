//! Draws a saga's plan as a graph. Each step is one column to the right of its last dependency.

use accede_explain::text;
use accede_proto::v1::{
    BranchDetail, Decision, PlannedStep, TransactionSummary, roll_back_reason::Code,
};
use maud::{Html, html};

use super::{table, user, visible};

/// The size of a step's box, followed by the column and row spacing, all in pixels.
const WIDTH: usize = 160;
const HEIGHT: usize = 48;
const COLUMN: usize = 210;
const ROW: usize = 68;
/// Number of characters of a step's name that fit in its box.
const LETTERS: usize = 16;

pub(crate) fn section(
    steps: &[PlannedStep],
    summary: &TransactionSummary,
    branches: &[BranchDetail],
) -> Html {
    let failed = failed_branch(steps, summary);
    let state = |step: &PlannedStep| {
        let branch = branches.iter().find(|branch| branch.branch == step.branch);
        branch.map_or(("soft", "not started"), |branch| {
            state(branch, summary.decision(), failed == Some(branch.branch))
        })
    };
    let positions = positions(steps);
    let (right, bottom) = positions
        .iter()
        .fold((0, 0), |(x, y), place| (place.0.max(x), place.1.max(y)));
    let rows = steps.iter().map(|step| {
        let after: Vec<String> = earlier(step, steps).map(|step| step.name.clone()).collect();
        [
            &step.name,
            &step.resource,
            &text::list(&after),
            state(step).1,
        ]
        .map(user)
    });
    html! {
        section #saga {
            h2 { "Saga steps" }
            .scroll tabindex="0" role="img" aria-label="A graph of the steps, which the table below lists" {
                svg.saga width=(right + WIDTH + 2) height=(bottom + ROW) {
                    @for (step, to) in steps.iter().zip(&positions) {
                        @for from in earlier(step, &positions) { path d=(arrow(*from, *to)) {} }
                    }
                    @for (step, (x, y)) in steps.iter().zip(&positions) {
                        @let (class, word) = state(step);
                        @let name: String = visible(&step.name).chars().take(LETTERS).collect();
                        svg class=(class) x=(x) y=(y) width=(WIDTH + 2) height=(HEIGHT + 2) {
                            rect x="1" y="1" width=(WIDTH) height=(HEIGHT) rx="6" {}
                            text.step x="12" y="21" { (name) @if step.name.chars().count() > LETTERS { "…" } }
                            text x="12" y="39" { (word) }
                        }
                    }
                }
            }
            details { summary { "As a table" } (table(["Step", "Run by", "After", "State"], rows, "")) }
        }
    }
}

fn earlier<'a, T>(step: &'a PlannedStep, all: &'a [T]) -> impl Iterator<Item = &'a T> {
    step.after
        .iter()
        .filter_map(|place| all.get(*place as usize))
}

/// Returns the top left corner of each step's box.
fn positions(steps: &[PlannedStep]) -> Vec<(usize, usize)> {
    let mut positions: Vec<(usize, usize)> = Vec::new();
    for step in steps {
        let x = earlier(step, &positions)
            .map(|(x, _)| x + COLUMN)
            .max()
            .unwrap_or(0);
        positions.push((
            x,
            ROW * positions.iter().filter(|place| place.0 == x).count(),
        ));
    }
    positions
}

/// Returns the SVG path of an arrow between two boxes. An arrow that skips columns is routed
/// between their boxes.
fn arrow(from: (usize, usize), to: (usize, usize)) -> String {
    let gap = COLUMN - WIDTH;
    let curve = |x, y, to| format!("L{x},{y} C{0},{y} {0},{to} {1},{to}", x + gap / 2, x + gap);
    let (x, start, end) = (from.0 + WIDTH, from.1 + HEIGHT / 2, to.1 + HEIGHT / 2);
    let between = start.min(end) + ROW / 2;
    let route = if x + gap == to.0 {
        curve(x, start, end)
    } else {
        curve(x, start, between) + &curve(to.0 - gap, between, end)
    };
    format!("M{x},{start} {route} m-6,-4 6,4 -6,4")
}

/// Returns the branch of the step whose failure caused the rollback. The rollback reason starts
/// with that step's name.
fn failed_branch(steps: &[PlannedStep], summary: &TransactionSummary) -> Option<u32> {
    let reason = summary
        .reason
        .as_ref()
        .filter(|reason| reason.code() == Code::StepFailed)?;
    let named = steps
        .iter()
        .filter(|step| reason.detail.starts_with(&format!("{}: ", step.name)));
    Some(named.max_by_key(|step| step.name.len())?.branch)
}

/// Returns the CSS class and the label for a step's state.
fn state(
    branch: &BranchDetail,
    decision: Decision,
    has_failed: bool,
) -> (&'static str, &'static str) {
    let (class, words, after_failure) = match (branch.status.as_str(), branch.direction.as_str()) {
        ("stuck", _) => ("stuck", "stuck", "failed, stuck"),
        ("skipped", _) => ("stuck", "skipped", "failed, skipped"),
        ("accepted", _) => ("stuck", "accepted", "failed, accepted"),
        (_, "run") if branch.problem.is_some() => return ("rolling-back", "an attempt failed"),
        (_, "run") => return ("active", "running"),
        (_, "done") if decision == Decision::RollBack => {
            return ("rolling-back", "done, to compensate");
        }
        (_, "done") => return ("committed", "done"),
        ("finishing", _) => ("rolling-back", "compensating", "failed, compensating"),
        ("finished", _) => ("rolled-back", "compensated", "failed, compensated"),
        _ => ("rolling-back", "to compensate", "failed, to compensate"),
    };
    (class, if has_failed { after_failure } else { words })
}
