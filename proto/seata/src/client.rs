//! Handles the differences between Seata's client libraries.

use crate::{Failure, FailureCode, GlobalStatus, Reply};

/// The client library of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Client {
    /// `seata-all`, with its major and minor version.
    Java(u16, u16),
    /// `seata-go`, which reports no meaningful version and is recognized by how it registers.
    Go,
}

impl Client {
    /// Parses a Java client's version. An invalid version counts as the oldest, whose handling is
    /// safe for all clients.
    pub(crate) fn java(version: &str) -> Self {
        let mut numbers = version.split('.').map_while(|number| number.parse().ok());
        Self::Java(numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    }

    fn is_java_from(self, version: (u16, u16)) -> bool {
        matches!(self, Self::Java(major, minor) if (major, minor) >= version)
    }

    /// Whether the client accepts a separate response to each request of a batch (Seata's merged
    /// message).
    #[must_use]
    pub fn takes_single_answers(self) -> bool {
        self.is_java_from((2, 3))
    }

    /// Whether the client distinguishes an unknown XA transaction from other failures.
    #[must_use]
    pub fn reports_not_prepared(self) -> bool {
        self.is_java_from((1, 5))
    }

    /// Whether the client hides timeouts. Java 1.6 and Go clients roll back instead of committing
    /// when they detect a timeout, and report success to the application unless that rollback
    /// fails.
    #[must_use]
    pub fn hides_time_outs(self) -> bool {
        matches!(self, Self::Java(1, 6) | Self::Go)
    }

    /// Whether the client may really be `seata-go`, which reports these Java versions when it
    /// registers a resource.
    #[must_use]
    pub fn may_be_go(self) -> bool {
        matches!(self, Self::Java(1, 1 | 5))
    }

    /// Whether the client may hide a failed XA prepare. Java clients 2.4 to 2.6 prepare a branch
    /// when its connection is closed, where frameworks swallow errors, and report a failed prepare
    /// in the same way as a local rollback.
    #[must_use]
    pub fn may_hide_failed_prepare(self) -> bool {
        matches!(self, Self::Java(2, 4..=6))
    }

    /// Returns this client's failure code for a row lock conflict that waiting cannot resolve while
    /// the client holds its local locks.
    #[must_use]
    pub fn fail_fast(self) -> FailureCode {
        match self {
            Self::Java(2.., _) => FailureCode::FailFast,
            Self::Java(1, 5..) => FailureCode::FailFastInVersion1,
            _ => FailureCode::LockConflict,
        }
    }

    /// Returns the reply that makes a commit, a rollback or a query fail in the client. Clients
    /// ignore a failure in the regular response, so Java clients get a response of the wrong type,
    /// which raises an error. Go clients would panic on that type, so they get no response and time
    /// out.
    #[must_use]
    pub fn error(self, text: String) -> Option<Reply> {
        (self != Self::Go).then_some(Reply::GlobalBegin(Err(Failure(FailureCode::Other, text))))
    }

    /// Returns the reply to the commit of a transaction that is rolling back. The application would
    /// take the status "Rollbacked" for a success. With Go clients and Java clients before 1.6.1,
    /// it would take every status for a success.
    #[must_use]
    pub fn not_committed(self) -> Option<Reply> {
        if self.is_java_from((1, 7)) {
            Some(Reply::GlobalCommit(GlobalStatus::TimeoutRollbacking))
        } else {
            self.error("the transaction rolls back".to_owned())
        }
    }
}
