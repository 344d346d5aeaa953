//! Converts the client's errors into those that gRPC and HTTP handlers return.

use http::StatusCode;
use tonic::{Code, Status};

use crate::{__macros::FunctionError, CommitError, Error, RollBackError};

/// Lets a gRPC handler run as a transaction. A rollback maps to `ABORTED`, an unknown outcome to
/// `UNKNOWN`, and a transient error that changed nothing to `UNAVAILABLE`.
impl From<Error> for Status {
    fn from(error: Error) -> Self {
        Self::new(codes(&error).1, error.to_string())
    }
}

impl Error {
    /// Returns the HTTP status for this error: 503 after a rollback or a transient error, and 504 for
    /// an unknown outcome. A key that is invalid, reused or in progress gives 400, 422 or 425.
    #[must_use]
    pub fn http_status(&self) -> StatusCode {
        codes(self).0
    }
}

// These are not `From`, because a second conversion into these types would break the type inference
// of unrelated code.
impl FunctionError<StatusCode> for (StatusCode, String) {
    fn convert_error(error: Error) -> Self {
        (error.http_status(), error.to_string())
    }
}

impl FunctionError<StatusCode> for StatusCode {
    fn convert_error(error: Error) -> Self {
        error.http_status()
    }
}

fn codes(error: &Error) -> (StatusCode, Code) {
    match error {
        Error::Commit(
            CommitError::RolledBack(_)
            | CommitError::Prevented { .. }
            | CommitError::Doomed { .. }
            | CommitError::NeverBegun { .. },
        )
        | Error::LockBusy { .. }
        | Error::LockLost { .. } => (StatusCode::SERVICE_UNAVAILABLE, Code::Aborted),
        Error::Commit(CommitError::Unknown { .. } | CommitError::Forgotten { .. })
        | Error::RollBack(RollBackError::Unknown { .. } | RollBackError::Forgotten { .. }) => {
            (StatusCode::GATEWAY_TIMEOUT, Code::Unknown)
        }
        Error::CannotBegin { .. }
        | Error::TooManyBegins { .. }
        | Error::Overloaded { .. }
        | Error::ShutDown
        | Error::NoId(_)
        | Error::NoNumber { .. }
        | Error::NoEndpoint { .. }
        | Error::Unanswered { .. }
        | Error::KeyFailed { .. }
        | Error::OutcomeUnavailable { .. } => (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable),
        Error::Required { .. }
        | Error::Forbidden { .. }
        | Error::RollBack(RollBackError::Committed(_)) => {
            (StatusCode::BAD_REQUEST, Code::FailedPrecondition)
        }
        Error::InvalidKey { .. } => (StatusCode::BAD_REQUEST, Code::InvalidArgument),
        Error::KeyReused { .. } => (StatusCode::UNPROCESSABLE_ENTITY, Code::FailedPrecondition),
        Error::InProgress { .. } => (StatusCode::TOO_EARLY, Code::Aborted),
        Error::Commit(CommitError::Refused { .. })
        | Error::RollBack(RollBackError::Refused { .. })
        | Error::InvalidOption { .. }
        | Error::BegunElsewhere { .. }
        | Error::TooManyHooks { .. }
        | Error::LockInTransaction { .. }
        | Error::Refused { .. }
        | Error::Configuration(_) => (StatusCode::INTERNAL_SERVER_ERROR, Code::Internal),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{NoXid, Refusal, RefusalCode, Xid};

    #[test]
    fn errors_map_to_grpc_status_codes() {
        let xid = Xid::from_u64(0x4d).expect("an id");
        let refusal = Refusal {
            code: RefusalCode::Invalid,
            message: String::new(),
        };
        let reason = || "no answer".to_owned();
        let cases: [(Error, Code, &str); 8] = [
            (
                CommitError::Unknown {
                    xid,
                    reason: reason(),
                }
                .into(),
                Code::Unknown,
                "the outcome of the commit of transaction 000000000000004d is unknown",
            ),
            (
                CommitError::Forgotten { xid }.into(),
                Code::Unknown,
                "ended long ago",
            ),
            (
                CommitError::NeverBegun {
                    xid,
                    refusal: refusal.clone(),
                }
                .into(),
                Code::Aborted,
                "never begun: INVALID",
            ),
            (
                CommitError::Refused { xid, refusal }.into(),
                Code::Internal,
                "was refused",
            ),
            (
                RollBackError::Unknown {
                    xid,
                    reason: reason(),
                }
                .into(),
                Code::Unknown,
                "it rolls back at its timeout",
            ),
            (
                Error::OutcomeUnavailable {
                    xid,
                    reason: reason(),
                },
                Code::Unavailable,
                "retry later",
            ),
            (
                Error::Forbidden {
                    name: "n".into(),
                    xid,
                },
                Code::FailedPrecondition,
                "must not run inside",
            ),
            (
                Error::CannotBegin {
                    reason: NoXid::RangeUsedUp,
                    waited: Duration::from_secs(5),
                    problem: None,
                },
                Code::Unavailable,
                "the lease's id range is exhausted (waited 5s)",
            ),
        ];
        for (error, code, text) in cases {
            let status = Status::from(error);
            assert_eq!(status.code(), code, "{status}");
            assert!(status.message().contains(text), "{status}");
        }
    }
}
