//! Display names for ids, statuses and reasons, also used in `--json` output and console URLs.

use accede_proto::{
    retryable,
    v1::{BranchDetail, Decision, Mode, RepairVerb, RollBackReason, Status, roll_back_reason},
};

/// The resource whose rows are the named locks.
pub const LOCKS: &str = "accede.locks";

/// Formats an XID as 16 hexadecimal digits.
pub fn xid(bits: u64) -> String {
    format!("{bits:016x}")
}

/// Formats a row lock waiter: its XID, or `a local transaction` for 0.
pub fn waiter(bits: u64) -> String {
    match bits {
        0 => "a local transaction".to_owned(),
        bits => xid(bits),
    }
}

/// Returns a resource's kind: `database` if it has a database id, otherwise `action`.
pub fn kind_word(database_id: &[u8]) -> &'static str {
    match database_id {
        [] => "action",
        _ => "database",
    }
}

/// Returns the name of a status, as accepted by `--status`.
pub fn status_word(status: Status) -> &'static str {
    match status {
        Status::Unspecified => "unknown",
        Status::Active => "active",
        Status::PreCommitted => "pre-committed",
        Status::Delegated => "delegated",
        Status::Committing => "committing",
        Status::Committed => "committed",
        Status::RollingBack => "rolling-back",
        Status::RolledBack => "rolled-back",
        Status::Stuck => "stuck",
    }
}

/// Returns a branch's status for people, which unlike the protocol's tells held branches apart.
pub fn branch_status(branch: &BranchDetail) -> &str {
    match &*branch.status {
        _ if branch.only_read => "only read",
        "kept open" if branch.commits_last => "held, commits last",
        "kept open" if branch.held => "held",
        status => status,
    }
}

/// Returns the name of a decision, or `None` if the transaction is undecided.
pub fn decision_word(decision: Decision) -> Option<&'static str> {
    match decision {
        Decision::Unspecified => None,
        Decision::Commit => Some("commit"),
        Decision::RollBack => Some("roll-back"),
    }
}

/// Returns the display name of a mode.
pub fn mode_word(mode: Mode) -> &'static str {
    match mode {
        Mode::Unspecified => "unknown",
        Mode::At => "AT",
        Mode::Xa => "XA",
        Mode::Tcc => "TCC",
        Mode::Saga => "Saga",
        Mode::ThreePhase => "3PC",
        Mode::Message => "Message",
        Mode::Lock => "Lock",
    }
}

/// Returns a branch's mode for people. The protocol calls a held branch XA.
pub fn branch_mode(branch: &BranchDetail) -> &'static str {
    if branch.held {
        "held"
    } else {
        mode_word(branch.mode())
    }
}

/// Returns the name of a repair verb, as accepted by `tx repair`.
pub fn verb_word(verb: RepairVerb) -> &'static str {
    match verb {
        RepairVerb::Unspecified => "unknown",
        RepairVerb::Retry => "retry",
        RepairVerb::Apply => "apply",
        RepairVerb::Accept => "accept",
        RepairVerb::Skip => "skip",
    }
}

/// The start of the reason for an operator's rollback.
const MANUAL: &str = "manual rollback by ";

/// The reason with which an operator rolls a transaction back.
pub fn manual_rollback(by: &str, reason: &str) -> String {
    format!("{MANUAL}{by}: {reason}")
}

/// Returns the rollback reason as a clause that can follow "because".
pub fn roll_back_sentence(reason: &RollBackReason) -> String {
    use roll_back_reason::Code;
    let detail = reason.detail.trim();
    if matches!(reason.code(), Code::BranchFailed | Code::LocalCommitUnknown)
        && let Some(cycle) = retryable::cycle(retryable::of_branch(detail))
    {
        return format!("it was the victim of a deadlock, in which {cycle}");
    }
    let with = |text: &str| match detail {
        "" => text.to_owned(),
        _ => format!("{text}: {detail}"),
    };
    match reason.code() {
        Code::Unspecified => with("something happened that this version does not recognize"),
        Code::Requested
            if let Some((by, why)) =
                (detail.strip_prefix(MANUAL)).and_then(|it| it.split_once(": ")) =>
        {
            format!("{by} rolled it back manually: {why}")
        }
        Code::Requested => with("the application requested it"),
        Code::TimedOut => with("it timed out before it was decided"),
        Code::BranchUnfinished => {
            with("a commit was requested, but a branch had not finished its work")
        }
        Code::LeaseEnded => with("the process that began it died or lost its connection"),
        Code::LockLost => with("the named lock it was running under was released or lost"),
        Code::StepFailed => with("a saga step failed"),
        Code::BranchFailed if detail.contains(accede_proto::LOST_WRITES) => {
            with("it would have committed without some of its work")
        }
        Code::BranchFailed if detail.contains(retryable::UNDONE_ROWS) => {
            with("it may have built on rows that were then undone")
        }
        Code::BranchFailed => {
            with("a branch that was kept open could not be prepared or committed")
        }
        Code::LocalCommitUnknown => {
            with("an agent could not determine whether its local commit succeeded")
        }
    }
}

/// Returns the short name of a rollback reason, such as `timed-out`.
pub fn reason_word(reason: &RollBackReason) -> &'static str {
    use roll_back_reason::Code;
    match reason.code() {
        Code::Unspecified => "unknown",
        Code::Requested => "requested",
        Code::TimedOut => "timed-out",
        Code::BranchUnfinished => "branch-unfinished",
        Code::LeaseEnded => "lease-ended",
        Code::LocalCommitUnknown => "local-commit-unknown",
        Code::LockLost => "lock-lost",
        Code::StepFailed => "step-failed",
        Code::BranchFailed => "branch-failed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_rollback_reason_has_a_sentence_and_a_unique_name() {
        use roll_back_reason::Code;
        let mut seen = std::collections::BTreeSet::new();
        for code in [
            Code::Requested,
            Code::TimedOut,
            Code::BranchUnfinished,
            Code::LeaseEnded,
            Code::LocalCommitUnknown,
            Code::StepFailed,
            Code::BranchFailed,
            Code::LockLost,
        ] {
            let reason = RollBackReason {
                code: code.into(),
                detail: "because".to_owned(),
            };
            assert!(roll_back_sentence(&reason).ends_with(": because"));
            assert!(seen.insert(reason_word(&reason)));
        }
        let unknown = RollBackReason {
            code: 99,
            detail: String::new(),
        };
        assert_eq!(reason_word(&unknown), "unknown");
        assert!(!roll_back_sentence(&unknown).ends_with(':'));
    }

    #[test]
    fn xids_and_bytes_are_formatted_as_hex() {
        assert_eq!(xid(0x1f), "000000000000001f");
        assert_eq!(waiter(0x1f), "000000000000001f");
        assert_eq!(waiter(0), "a local transaction");
    }
}
