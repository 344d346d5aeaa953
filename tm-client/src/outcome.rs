//! The state and outcome of a transaction.

use std::fmt;

use accede_proto::{
    Xid, retryable,
    v1::{self, Decision, Status, roll_back_reason::Code},
};

/// The state of a transaction, as returned by
/// [`TransactionClient::outcome`](crate::TransactionClient::outcome).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The transaction is undecided and can still commit or roll back. Query it again later.
    Active,
    /// The transaction committed. All its branches are or will be permanent.
    Committed(Committed),
    /// The transaction rolled back. All its branches are or will be undone.
    RolledBack(RolledBack),
    /// The begin request has not reached the coordinator and may never arrive. Nothing changed.
    NotBegun,
    /// The transaction ended so long ago that the coordinator no longer retains its outcome.
    Forgotten,
}

/// A transaction that the coordinator decided to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The transaction.
    pub xid: Xid,
    /// The progress of phase two.
    pub phase_two: PhaseTwo,
}

/// A transaction that the coordinator decided to roll back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolledBack {
    /// The transaction.
    pub xid: Xid,
    /// Why it was rolled back.
    pub cause: RollBackCause,
    /// Human-readable details. For [`RollBackCause::Requested`], this is the application's reason.
    pub detail: String,
    /// The progress of phase two.
    pub phase_two: PhaseTwo,
}

/// The progress of a decided transaction's branches. The decision is final in every case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PhaseTwo {
    /// The coordinator is still finishing branches. No action is needed.
    Running,
    /// Every branch is finished.
    Finished,
    /// At least one branch needs manual repair. Run `accede tx why <xid>`.
    Stuck,
}

/// Why a transaction was rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RollBackCause {
    /// The application requested the rollback.
    Requested,
    /// The deadline passed before a decision.
    TimedOut,
    /// The commit was requested, but a branch never reported its local commit. Either a caller did
    /// not wait for a call to finish, or a service died.
    BranchUnfinished,
    /// The process that began the transaction lost its lease because it died, paused or was
    /// disconnected.
    LeaseEnded,
    /// A service could not determine whether its local commit succeeded.
    LocalCommitUnknown,
    /// A saga step failed.
    StepFailed,
    /// An XA branch could be neither prepared nor committed.
    BranchFailed,
    /// A lock under which the transaction began was released or lost.
    LockLost,
    /// A cause that this version does not know.
    Other,
}

impl RollBackCause {
    /// Returns true if retrying the work in a new transaction may succeed.
    #[must_use]
    pub fn may_be_tried_again(self) -> bool {
        !matches!(self, Self::Requested | Self::LockLost)
    }
}

impl fmt::Display for RollBackCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Requested => "the application requested it",
            Self::TimedOut => "it timed out before a decision",
            Self::BranchUnfinished => "a branch never reported its local commit",
            Self::LeaseEnded => "the process that began it lost its lease",
            Self::LocalCommitUnknown => {
                "a service could not determine whether its local commit succeeded"
            }
            Self::StepFailed => "a step of its saga failed",
            Self::BranchFailed => "a branch could be neither prepared nor committed",
            Self::LockLost => "its lock was released or lost",
            Self::Other => "a cause that this version does not know",
        })
    }
}

impl fmt::Display for RolledBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "transaction {} was rolled back: {}",
            self.xid, self.cause
        )?;
        if !self.detail.is_empty() {
            write!(f, " ({})", self.detail)?;
        }
        Ok(())
    }
}

impl RolledBack {
    /// Returns true after a deadlock or a serialization failure in a held session of the proxy, or
    /// if a change of leader kept a call from running.
    /// Running all of the work again in a new transaction is then likely to succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        use RollBackCause::{BranchFailed, LocalCommitUnknown};
        let has_conflict = matches!(self.cause, BranchFailed | LocalCommitUnknown)
            && retryable::is_marked(retryable::of_branch(&self.detail));
        has_conflict || self.detail == retryable::NEW_LEADER
    }

    fn from_wire(xid: Xid, outcome: v1::Outcome, phase_two: PhaseTwo) -> Self {
        Self::of_reason(xid, outcome.reason, phase_two)
    }

    pub(crate) fn of_reason(
        xid: Xid,
        reason: Option<v1::RollBackReason>,
        phase_two: PhaseTwo,
    ) -> Self {
        let (code, detail) =
            reason.map_or_else(Default::default, |reason| (reason.code(), reason.detail));
        let cause = match code {
            Code::Requested => RollBackCause::Requested,
            Code::TimedOut => RollBackCause::TimedOut,
            Code::BranchUnfinished => RollBackCause::BranchUnfinished,
            Code::LeaseEnded => RollBackCause::LeaseEnded,
            Code::LocalCommitUnknown => RollBackCause::LocalCommitUnknown,
            Code::StepFailed => RollBackCause::StepFailed,
            Code::BranchFailed => RollBackCause::BranchFailed,
            Code::LockLost => RollBackCause::LockLost,
            Code::Unspecified => RollBackCause::Other,
        };
        Self {
            xid,
            cause,
            detail,
            phase_two,
        }
    }
}

/// Converts the coordinator's response about `xid`. Returns an error message if the response is
/// inconsistent.
pub(crate) fn from_wire(xid: Xid, outcome: v1::Outcome) -> Result<Outcome, String> {
    if outcome.xid != xid.as_u64() {
        return Err(format!(
            "the response refers to transaction {:016x}",
            outcome.xid
        ));
    }
    let phase_two = match outcome.status() {
        Status::Committed | Status::RolledBack => PhaseTwo::Finished,
        Status::Stuck => PhaseTwo::Stuck,
        Status::Active
        | Status::Delegated
        | Status::PreCommitted
        | Status::Committing
        | Status::RollingBack
        | Status::Unspecified => PhaseTwo::Running,
    };
    match (outcome.decision(), outcome.status()) {
        (Decision::Commit, _) => Ok(Outcome::Committed(Committed { xid, phase_two })),
        (Decision::RollBack, _) => Ok(Outcome::RolledBack(RolledBack::from_wire(
            xid, outcome, phase_two,
        ))),
        (Decision::Unspecified, Status::Active | Status::Delegated) => Ok(Outcome::Active),
        (Decision::Unspecified, status) => Err(format!(
            "the response has status {} but no decision",
            status.as_str_name()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn xid() -> Xid {
        Xid::from_u64(77).expect("an id")
    }

    fn wire(status: Status, decision: Decision, code: Code) -> v1::Outcome {
        v1::Outcome {
            xid: 77,
            status: status.into(),
            decision: decision.into(),
            reason: Some(v1::RollBackReason {
                code: code.into(),
                detail: "d".into(),
            }),
            ..Default::default()
        }
    }

    #[test]
    fn rollback_reason_codes_map_to_causes_and_messages() {
        let causes = [
            (
                Code::Requested,
                RollBackCause::Requested,
                "requested it (d)",
            ),
            (Code::TimedOut, RollBackCause::TimedOut, "timed out"),
            (
                Code::BranchUnfinished,
                RollBackCause::BranchUnfinished,
                "never reported",
            ),
            (
                Code::LeaseEnded,
                RollBackCause::LeaseEnded,
                "lost its lease",
            ),
            (
                Code::LocalCommitUnknown,
                RollBackCause::LocalCommitUnknown,
                "could not determine",
            ),
            (
                Code::BranchFailed,
                RollBackCause::BranchFailed,
                "neither prepared nor",
            ),
            (Code::Unspecified, RollBackCause::Other, "does not know"),
        ];
        for (code, cause, text) in causes {
            let answer = wire(Status::RolledBack, Decision::RollBack, code);
            let Ok(Outcome::RolledBack(back)) = from_wire(xid(), answer) else {
                panic!("decided to roll back");
            };
            assert_eq!((back.cause, back.phase_two), (cause, PhaseTwo::Finished));
            assert!(back.to_string().contains(text), "{back}");
            assert_eq!(
                cause.may_be_tried_again(),
                cause != RollBackCause::Requested
            );
        }
    }

    #[test]
    fn rollback_is_retryable_only_if_a_branch_failed_with_a_marked_reason() {
        let marked = format!("branch 1: {}", retryable::deadlock("a cycle"));
        for (cause, detail, expected) in [
            (RollBackCause::BranchFailed, &*marked, true),
            (RollBackCause::BranchFailed, "branch 1: no", false),
            (RollBackCause::Requested, &marked, false),
        ] {
            let back = RolledBack {
                xid: xid(),
                cause,
                detail: detail.to_owned(),
                phase_two: PhaseTwo::Running,
            };
            assert_eq!(back.is_retryable(), expected, "{back}");
        }
    }

    #[test]
    fn outcome_follows_the_decision_regardless_of_the_status() {
        for (status, phase_two) in [
            (Status::PreCommitted, PhaseTwo::Running),
            (Status::Committing, PhaseTwo::Running),
            (Status::Committed, PhaseTwo::Finished),
            (Status::Stuck, PhaseTwo::Stuck),
        ] {
            let answer = wire(status, Decision::Commit, Code::Unspecified);
            let expected = Outcome::Committed(Committed {
                xid: xid(),
                phase_two,
            });
            assert_eq!(from_wire(xid(), answer), Ok(expected));
        }
        for status in [Status::Active, Status::Delegated] {
            let open = wire(status, Decision::Unspecified, Code::Unspecified);
            assert_eq!(from_wire(xid(), open), Ok(Outcome::Active));
        }
    }

    #[test]
    fn inconsistent_outcome_response_is_an_error() {
        let odd = wire(Status::Stuck, Decision::Unspecified, Code::Unspecified);
        let error = from_wire(xid(), odd).expect_err("no decision");
        assert!(error.contains("STATUS_STUCK but no decision"), "{error}");
        let other = wire(Status::Active, Decision::Unspecified, Code::Unspecified);
        let error = from_wire(Xid::from_u64(78).expect("an id"), other).expect_err("another");
        assert!(error.contains("000000000000004d"), "{error}");
    }
}
