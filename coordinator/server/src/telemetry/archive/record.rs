//! Serializes an ended transaction as one line of JSON.

use accede_core::{
    Branch, BranchStatus, Decision, Problem, RepairVerb, RollBackReason, Timestamp, Transaction,
    WallTime, Xid,
};
use serde::{Deserialize, Serialize};

use crate::{limits::ARCHIVE_LINE_BYTES, wire::convert};

#[derive(Serialize)]
struct Record<'a> {
    xid: String,
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    parent: Option<String>,
    /// Either `committed` or `rolled_back`.
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<Reason>,
    began_wall_ms: u64,
    ended_wall_ms: u64,
    /// The end time by the coordinator's clock, which increases through the archive.
    ended_at: u64,
    branches: Vec<BranchRecord<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    repairs: Vec<RepairRecord<'a>>,
    /// Whether problems and repairs were omitted because the line would be too long.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shortened: bool,
}

#[derive(Serialize)]
struct Reason {
    code: &'static str,
    detail: String,
}

#[derive(Serialize)]
struct BranchRecord<'a> {
    branch: u32,
    resource: &'a str,
    mode: &'static str,
    status: &'static str,
    attempts: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<ProblemRecord<'a>>,
}

#[derive(Serialize)]
struct ProblemRecord<'a> {
    reason: &'a str,
    difference: &'a str,
    repair_statement: &'a str,
}

#[derive(Serialize)]
struct RepairRecord<'a> {
    branch: u32,
    verb: &'static str,
    by: &'a str,
    reason: &'a str,
    wall_ms: u64,
}

/// The fields that are parsed from an archive line, to find out where archiving left off.
#[derive(Deserialize)]
struct Last {
    xid: String,
    ended_at: u64,
}

/// Serializes an ended transaction, including the newline. If `ended` is unknown, the wall time is
/// derived from the coordinator's clock, which does not advance while no coordinator runs.
pub(super) fn line(transaction: &Transaction, ended: Option<WallTime>) -> Vec<u8> {
    let mut line = json(&record(transaction, ended, false));
    if line.len() > ARCHIVE_LINE_BYTES {
        line = json(&record(transaction, ended, true));
    }
    line.push(b'\n');
    line
}

/// Parses the XID and the end time of a line. Returns `None` if the line is invalid.
pub(super) fn read(line: &[u8]) -> Option<(Xid, Timestamp)> {
    let last: Last = serde_json::from_slice(line).ok()?;
    let xid = Xid::new(last.xid.parse::<accede_proto::Xid>().ok()?.as_u64())?;
    Some((xid, Timestamp(last.ended_at)))
}

fn json(record: &Record<'_>) -> Vec<u8> {
    serde_json::to_vec(record).expect("texts and numbers can always be written as JSON")
}

fn record(transaction: &Transaction, ended_wall: Option<WallTime>, shortened: bool) -> Record<'_> {
    let began = transaction.began_at();
    let ended = transaction.ended_at().unwrap_or(began);
    let began_wall_ms = transaction.began_wall().0;
    let at_least = began_wall_ms + ended.since(began);
    Record {
        xid: transaction.xid().to_string(),
        name: transaction.name(),
        parent: transaction.parent().map(|parent| parent.to_string()),
        outcome: match transaction.decision() {
            Some(Decision::Commit) => "committed",
            Some(Decision::RollBack) | None => "rolled_back",
        },
        reason: transaction.reason().map(reason),
        began_wall_ms,
        // The wall clock may have been set back since the transaction began, so never report an end
        // time earlier than the coordinator's clock implies.
        ended_wall_ms: ended_wall.map_or(at_least, |wall| wall.0.max(at_least)),
        ended_at: ended.0,
        branches: transaction
            .branches()
            .iter()
            .map(|branch| branch_record(branch, shortened))
            .collect(),
        repairs: if shortened {
            Vec::new()
        } else {
            transaction.repairs().iter().map(repair).collect()
        },
        shortened,
    }
}

fn reason(reason: &RollBackReason) -> Reason {
    let code = match reason {
        RollBackReason::Requested(_) => "requested",
        RollBackReason::TimedOut => "timed_out",
        RollBackReason::BranchUnfinished(_) => "branch_unfinished",
        RollBackReason::LeaseEnded => "lease_ended",
        RollBackReason::LocalCommitUnknown(..) => "local_commit_unknown",
        RollBackReason::StepFailed(..) => "step_failed",
        RollBackReason::LockLost => "lock_lost",
        RollBackReason::BranchFailed(..) => "branch_failed",
    };
    Reason {
        code,
        detail: convert::reason(reason).detail,
    }
}

fn branch_record(branch: &Branch, shortened: bool) -> BranchRecord<'_> {
    BranchRecord {
        branch: branch.id().0,
        resource: accede_proto::callback::shown(branch.resource()),
        mode: branch.mode().as_str(),
        status: status(branch.status()),
        attempts: branch.attempt().0,
        problem: branch.problem().filter(|_| !shortened).map(problem),
    }
}

fn problem(problem: &Problem) -> ProblemRecord<'_> {
    ProblemRecord {
        reason: &problem.reason,
        difference: &problem.difference,
        repair_statement: &problem.repair_statement,
    }
}

fn status(status: BranchStatus) -> &'static str {
    match status {
        BranchStatus::Registered => "registered",
        BranchStatus::Done => "done",
        BranchStatus::Withdrawn => "withdrawn",
        BranchStatus::Finishing => "finishing",
        BranchStatus::Finished => "finished",
        BranchStatus::Stuck => "stuck",
        BranchStatus::Accepted => "accepted",
        BranchStatus::Skipped => "skipped",
        BranchStatus::PreCommitted => "pre-committed",
        BranchStatus::KeptOpen => "kept open",
        BranchStatus::Dropped => "dropped",
    }
}

fn repair(repair: &accede_core::RepairRecord) -> RepairRecord<'_> {
    RepairRecord {
        branch: repair.branch.0,
        verb: match repair.verb {
            RepairVerb::Retry => "retry",
            RepairVerb::Apply => "apply",
            RepairVerb::Accept => "accept",
            RepairVerb::Skip => "skip",
        },
        by: &repair.by,
        reason: &repair.reason,
        wall_ms: repair.wall.0,
    }
}
