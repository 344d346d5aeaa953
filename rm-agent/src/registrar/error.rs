//! The coordinator's refusals of a branch's requests.

use std::{fmt, time::Duration};

use accede_proto::{Xid, v1};

/// Why the coordinator refused a request. The variants mirror the protocol's refusal codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RefusalCode {
    /// The request violates the protocol, and the caller must change it.
    Invalid,
    /// The request is larger than the coordinator accepts.
    TooLarge,
    /// The transaction was never begun at this coordinator.
    NotBegun,
    /// The transaction ended so long ago that its outcome is no longer known.
    Forgotten,
    /// The transaction is already decided, so no more branches can join it.
    AlreadyDecided,
    /// The request ID was already used with different content, which is a bug in the caller.
    DifferentContent,
    /// The request was withdrawn by its own agent.
    Withdrawn,
    /// A row lock is held by a transaction that is rolling back and needs this branch's local
    /// locks. Roll back locally, then retry.
    HolderRollingBack,
    /// A row lock is held by a transaction that is blocked in a database and may need this branch's
    /// local locks or connection. Roll back locally, then retry.
    HolderBlocked,
    /// Waiting would cause a deadlock. Roll back the global transaction.
    Deadlock,
    /// Another transaction held a row lock for longer than the wait limit.
    LockWaitTimedOut,
    /// The coordinator is overloaded. Retry the local transaction after a short delay.
    Overloaded,
    /// The agent's or worker's lease has ended.
    LeaseEnded,
    /// The resource name belongs to another database.
    ResourceMismatch,
    /// The coordinator does not know the resource.
    ResourceUnknown,
    /// The member that received the request is not the leader.
    NotLeader,
    /// The outcome of the request is unknown.
    UnknownOutcome,
    /// The branch is not in a state that allows the request.
    BranchState,
    /// Too many transactions, branches or waiting requests.
    LimitReached,
    /// The coordinator is shutting down.
    ShuttingDown,
    /// The agent belongs to another cluster.
    OtherCluster,
    /// No coordinator could be reached in time. Only the agent generates this code.
    Unreachable,
    /// A code from a newer protocol version.
    Other,
}

impl RefusalCode {
    /// Whether rolling back and retrying the local transaction may succeed.
    #[must_use]
    pub fn is_retryable(self) -> bool {
        matches!(
            self,
            Self::HolderRollingBack
                | Self::HolderBlocked
                | Self::Overloaded
                | Self::NotLeader
                | Self::UnknownOutcome
        )
    }
}

impl From<v1::refusal::Code> for RefusalCode {
    fn from(code: v1::refusal::Code) -> Self {
        use v1::refusal::Code;
        match code {
            // A branch never starts a saga, so it cannot get `OtherSaga`.
            Code::Unspecified | Code::OtherSaga => Self::Other,
            Code::Invalid => Self::Invalid,
            Code::TooLarge => Self::TooLarge,
            Code::NotBegun => Self::NotBegun,
            Code::Forgotten => Self::Forgotten,
            Code::AlreadyDecided => Self::AlreadyDecided,
            Code::DifferentContent => Self::DifferentContent,
            Code::Withdrawn => Self::Withdrawn,
            Code::HolderRollingBack => Self::HolderRollingBack,
            Code::HolderBlocked => Self::HolderBlocked,
            Code::Deadlock => Self::Deadlock,
            Code::LockWaitTimedOut => Self::LockWaitTimedOut,
            Code::Overloaded => Self::Overloaded,
            Code::LeaseEnded => Self::LeaseEnded,
            Code::ResourceMismatch => Self::ResourceMismatch,
            Code::ResourceUnknown => Self::ResourceUnknown,
            Code::NotLeader => Self::NotLeader,
            Code::UnknownOutcome => Self::UnknownOutcome,
            Code::BranchState => Self::BranchState,
            Code::LimitReached => Self::LimitReached,
            Code::ShuttingDown => Self::ShuttingDown,
            Code::OtherCluster => Self::OtherCluster,
        }
    }
}

/// The coordinator's refusal of a branch's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The reason.
    pub code: RefusalCode,
    /// A human-readable message that names the object, the cause and the remedy.
    pub message: String,
    /// How long to wait before retrying, if the coordinator specified a delay.
    pub retry_after: Option<Duration>,
    /// The blocking transaction, if there is one.
    pub holder: Option<Xid>,
}

impl Refused {
    /// Creates a refusal without a retry delay or a blocking transaction.
    #[must_use]
    pub fn new(code: RefusalCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            retry_after: None,
            holder: None,
        }
    }

    /// Whether rolling back and retrying the local transaction may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.code.is_retryable()
    }
}

impl From<&v1::Refusal> for Refused {
    fn from(refusal: &v1::Refusal) -> Self {
        let code =
            v1::refusal::Code::try_from(refusal.code).map_or(RefusalCode::Other, RefusalCode::from);
        Self {
            code,
            message: refusal.message.clone(),
            retry_after: (refusal.retry_after_ms > 0)
                .then(|| Duration::from_millis(refusal.retry_after_ms.into())),
            holder: Xid::from_u64(refusal.holder),
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the coordinator refused ({:?}): {}",
            self.code, self.message
        )?;
        if let Some(holder) = self.holder {
            write!(f, " (blocked by transaction {holder})")?;
        }
        Ok(())
    }
}

impl std::error::Error for Refused {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_is_converted_from_its_wire_form() {
        let refused = Refused::from(&v1::Refusal {
            code: v1::refusal::Code::HolderRollingBack.into(),
            message: "row is busy".to_owned(),
            retry_after_ms: 20,
            holder: 77,
            ..v1::Refusal::default()
        });
        assert!(refused.is_retryable());
        assert_eq!(refused.retry_after, Some(Duration::from_millis(20)));
        assert_eq!(
            refused.to_string(),
            "the coordinator refused (HolderRollingBack): row is busy \
             (blocked by transaction 000000000000004d)"
        );
    }

    #[test]
    fn unknown_refusal_codes_are_not_retryable() {
        let refused = Refused::from(&v1::Refusal {
            code: 9_999,
            ..v1::Refusal::default()
        });
        assert_eq!(refused.code, RefusalCode::Other);
        assert!(!refused.is_retryable());
    }
}
