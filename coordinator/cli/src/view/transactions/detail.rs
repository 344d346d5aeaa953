//! Formats the output of `accede tx show`.

use accede_explain::words::{branch_mode, branch_status};
use accede_proto::v1::{
    BranchDetail, PhaseTwoProblem, RepairRecord, TransactionDetail, WaitingRequest,
};
use comfy_table::Cell;
use serde::Serialize;

use super::{
    super::{mode_word, verb_word, waiter, xid},
    SummaryView, name,
};
use crate::{
    output::{Output, status_cell, trimmed},
    text,
};

/// What `accede tx show --json` prints.
#[derive(Debug, Serialize)]
pub(crate) struct DetailView {
    #[serde(flatten)]
    summary: SummaryView,
    parent: Option<String>,
    /// Who began it. Empty if that is unknown.
    pub(crate) client: String,
    worker: u32,
    commit_waiting: bool,
    branches: Vec<BranchView>,
    waiting: Vec<WaitingView>,
    repairs: Vec<RepairView>,
}

#[derive(Debug, Serialize)]
struct BranchView {
    branch: u32,
    resource: String,
    mode: &'static str,
    status: String,
    row_locks: u32,
    payload_bytes: u32,
    step: String,
    direction: String,
    agent: String,
    attempt: u32,
    failures: u32,
    next_attempt_in_ms: u64,
    waiting_for_agent: bool,
    held: bool,
    commits_last: bool,
    only_read: bool,
    #[serde(skip)]
    shown_status: String,
    #[serde(skip)]
    shown_mode: &'static str,
    problem: Option<ProblemView>,
}

#[derive(Debug, Serialize)]
struct ProblemView {
    kind: String,
    reason: String,
    difference: String,
    repair_statement: String,
}

#[derive(Debug, Serialize)]
struct WaitingView {
    resource: String,
    row_locks: u32,
    blocked_by: Vec<String>,
    waiting_for_ms: u64,
    gives_up_in_ms: u64,
}

#[derive(Debug, Serialize)]
struct RepairView {
    branch: u32,
    verb: &'static str,
    by: String,
    reason: String,
    wall_ms: u64,
}

impl From<BranchDetail> for BranchView {
    fn from(branch: BranchDetail) -> Self {
        Self {
            mode: mode_word(branch.mode()),
            shown_mode: branch_mode(&branch),
            shown_status: branch_status(&branch).to_owned(),
            held: branch.held,
            commits_last: branch.commits_last,
            only_read: branch.only_read,
            branch: branch.branch,
            resource: branch.resource,
            status: branch.status,
            row_locks: branch.row_locks,
            payload_bytes: branch.payload_bytes,
            step: branch.step,
            direction: branch.direction,
            agent: branch.agent,
            attempt: branch.attempt,
            failures: branch.failures,
            next_attempt_in_ms: branch.next_attempt_in_ms,
            waiting_for_agent: branch.waiting_for_agent,
            problem: branch.problem.map(ProblemView::from),
        }
    }
}

impl From<PhaseTwoProblem> for ProblemView {
    fn from(problem: PhaseTwoProblem) -> Self {
        Self {
            kind: problem.kind,
            reason: problem.reason,
            difference: problem.difference,
            repair_statement: problem.repair_statement,
        }
    }
}

impl From<WaitingRequest> for WaitingView {
    fn from(waiting: WaitingRequest) -> Self {
        Self {
            resource: waiting.resource,
            row_locks: waiting.row_locks,
            blocked_by: waiting.blocked_by.into_iter().map(waiter).collect(),
            waiting_for_ms: waiting.waiting_for_ms,
            gives_up_in_ms: waiting.gives_up_in_ms,
        }
    }
}

impl From<RepairRecord> for RepairView {
    fn from(record: RepairRecord) -> Self {
        Self {
            verb: verb_word(record.verb()),
            branch: record.branch,
            by: record.by,
            reason: record.reason,
            wall_ms: record.wall_ms,
        }
    }
}

impl From<TransactionDetail> for DetailView {
    fn from(detail: TransactionDetail) -> Self {
        Self {
            summary: detail.summary.unwrap_or_default().into(),
            parent: Some(detail.parent).filter(|p| *p != 0).map(xid),
            client: String::new(),
            worker: detail.worker,
            commit_waiting: detail.commit_waiting,
            branches: detail.branches.into_iter().map(BranchView::from).collect(),
            waiting: detail.waiting.into_iter().map(WaitingView::from).collect(),
            repairs: detail.repairs.into_iter().map(RepairView::from).collect(),
        }
    }
}

impl DetailView {
    /// Formats the transaction as readable text.
    pub(crate) fn to_text(&self, output: Output) -> String {
        let mut parts = vec![self.facts(output)];
        if !self.branches.is_empty() {
            parts.push(self.branches_table(output));
        }
        if !self.waiting.is_empty() {
            parts.push(self.waiting_table(output));
        }
        if !self.repairs.is_empty() {
            parts.push(self.repairs_table(output));
        }
        parts.join("\n\n")
    }

    fn facts(&self, output: Output) -> String {
        let summary = &self.summary;
        let mut table = output.table(&[]);
        let mut fact = |name: &str, value: Cell| {
            table.add_row([Cell::new(name), value]);
        };
        fact("transaction", Cell::new(&summary.xid));
        fact("name", Cell::new(name(summary)));
        if let Some(message) = &summary.message {
            fact("message", Cell::new(message.message_id()));
        }
        fact("status", status_cell(summary.status));
        if let Some(sentence) = &summary.sentence {
            fact("rolled back because", Cell::new(sentence));
        }
        let began = text::wall_time(summary.began_wall_ms);
        let age = text::duration(summary.age_ms);
        fact("began", Cell::new(format!("{began}, {age} ago")));
        if !self.client.is_empty() {
            fact("begun by", Cell::new(&self.client));
        }
        if summary.remaining_ms > 0 {
            fact(
                "times out in",
                Cell::new(text::duration(summary.remaining_ms)),
            );
        }
        if let Some(parent) = &self.parent {
            fact("inside", Cell::new(parent));
        }
        fact("worker", Cell::new(self.worker));
        trimmed(&table)
    }

    fn branches_table(&self, output: Output) -> String {
        let mut table = output.table(&[
            "branch",
            "resource",
            "mode",
            "step",
            "status",
            "row locks",
            "arguments",
            "agent",
            "attempt",
            "problem",
        ]);
        for branch in &self.branches {
            let problem = branch.problem.as_ref().map_or("", |p| p.reason.as_str());
            table.add_row([
                Cell::new(branch.branch),
                Cell::new(&branch.resource),
                Cell::new(branch.shown_mode),
                Cell::new(step(branch)),
                status_cell(&branch.shown_status),
                Cell::new(branch.row_locks),
                Cell::new(arguments(branch.payload_bytes)),
                Cell::new(&branch.agent),
                Cell::new(branch.attempt),
                Cell::new(problem),
            ]);
        }
        trimmed(&table)
    }

    fn waiting_table(&self, output: Output) -> String {
        let mut table = output.table(&["waits on", "row locks", "since", "gives up in", "behind"]);
        table.add_rows(self.waiting.iter().map(|waiting| {
            [
                waiting.resource.clone(),
                waiting.row_locks.to_string(),
                text::duration(waiting.waiting_for_ms),
                text::duration(waiting.gives_up_in_ms),
                waiting.blocked_by.join(", "),
            ]
        }));
        trimmed(&table)
    }

    fn repairs_table(&self, output: Output) -> String {
        let mut table = output.table(&["repaired", "branch", "verb", "by", "reason"]);
        table.add_rows(self.repairs.iter().map(|record| {
            [
                text::wall_time(record.wall_ms),
                record.branch.to_string(),
                record.verb.to_owned(),
                record.by.clone(),
                record.reason.clone(),
            ]
        }));
        trimmed(&table)
    }
}

/// Formats a saga step, as in `flight: compensate`. Returns an empty string for other branches.
fn step(branch: &BranchView) -> String {
    match branch.step.as_str() {
        "" => String::new(),
        step => format!("{step}: {}", branch.direction),
    }
}

/// Formats the size of a branch's arguments. Most modes have none, so zero is left blank.
fn arguments(bytes: u32) -> String {
    match bytes {
        0 => String::new(),
        bytes => text::bytes(bytes.into()),
    }
}
