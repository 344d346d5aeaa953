//! How the libraries differ.

use crate::{Failure, FailureCode, GlobalStatus, Reply};

/// The library on the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// `seata-all`, with the first two numbers of its version.
    Java(u16, u16),
    /// `seata-go`, whose version says nothing. It is known by how it registers.
    Go,
}

impl Client {
    /// A version that cannot be read counts as the oldest, which is safe with all.
    pub(crate) fn java(version: &str) -> Self {
        let mut numbers = version.split('.').map_while(|number| number.parse().ok());
        Self::Java(numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    }

    fn is_java_from(self, version: (u16, u16)) -> bool {
        matches!(self, Self::Java(major, minor) if (major, minor) >= version)
    }

    /// Whether merged requests may be answered one by one.
    #[must_use]
    pub fn takes_single_answers(self) -> bool {
        self.is_java_from((2, 3))
    }

    /// Whether it tells an unknown XA transaction apart from other failures.
    #[must_use]
    pub fn reports_not_prepared(self) -> bool {
        self.is_java_from((1, 5))
    }

    /// Version 1.6 rolls back in place of a commit when it sees the time-out pass, and its application
    /// hears of a success unless that rollback fails.
    #[must_use]
    pub fn hides_time_outs(self) -> bool {
        self == Self::Java(1, 6)
    }

    /// For a conflict that waiting with local locks cannot end.
    #[must_use]
    pub fn fail_fast(self) -> FailureCode {
        match self {
            Self::Java(2.., _) => FailureCode::FailFast,
            Self::Java(1, 5..) => FailureCode::FailFastInVersion1,
            _ => FailureCode::LockConflict,
        }
    }

    /// What makes a commit, a rollback or a question fail. The libraries ignore a failure in the proper
    /// answer. Java fails on an answer of another type; Go would panic, so it gets none and times out.
    #[must_use]
    pub fn error(self, text: String) -> Option<Reply> {
        (self != Self::Go).then_some(Reply::GlobalBegin(Err(Failure(FailureCode::Other, text))))
    }

    /// The answer to the commit of a transaction that rolls back. "Rollbacked" would reach the
    /// application as a success; before 1.6.1 and in Go, every status would.
    #[must_use]
    pub fn not_committed(self) -> Option<Reply> {
        match self.is_java_from((1, 7)) {
            true => Some(Reply::GlobalCommit(GlobalStatus::TimeoutRollbacking)),
            false => self.error("the transaction rolls back".to_owned()),
        }
    }
}
