//! How services and the coordinator signal success, failure and ongoing work.

use http::StatusCode;
use serde_json::{Value, json};
use tonic::{Code, Status};

/// DTM's result keywords. Anywhere in a response body, they take precedence over the HTTP status.
const FAILURE: &str = "FAILURE";
const ONGOING: &str = "ONGOING";

/// The meaning of a service's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The operation succeeded.
    Success,
    /// The operation failed permanently.
    Failure,
    /// The operation is still in progress.
    Ongoing,
    /// The outcome is unknown.
    Unknown,
}

impl Verdict {
    /// Classifies an HTTP response.
    #[must_use]
    pub fn of_http(status: StatusCode, body: &str) -> Self {
        if status == StatusCode::TOO_EARLY || body.contains(ONGOING) {
            Self::Ongoing
        } else if status == StatusCode::CONFLICT || body.contains(FAILURE) {
            Self::Failure
        } else if status == StatusCode::OK {
            Self::Success
        } else {
            Self::Unknown
        }
    }

    /// Classifies a gRPC error.
    #[must_use]
    pub fn of_grpc(status: &Status) -> Self {
        match (status.code(), status.message()) {
            (Code::FailedPrecondition, _) | (Code::Aborted, ONGOING) => Self::Ongoing,
            (Code::Aborted, _) => Self::Failure,
            _ => Self::Unknown,
        }
    }
}

/// An error response from the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request is invalid. This says nothing about the transaction.
    #[error("{0}")]
    Invalid(String),
    /// The transaction was decided the other way, so a retry does not help.
    #[error("{0}")]
    Failure(String),
    /// The transaction has not ended yet. The caller can retry.
    #[error("{0}")]
    Ongoing(String),
    /// The request may have taken effect. The caller can retry.
    #[error("{0}")]
    Unknown(String),
}

impl Error {
    /// Returns the HTTP status and body for this error. A result keyword such as `FAILURE` inside a
    /// gid or a quoted response does not change how a client classifies them.
    #[must_use]
    pub fn to_http(&self) -> (StatusCode, Value) {
        let text = self.to_string().replace(ONGOING, "ongoing");
        let harmless = text.replace(FAILURE, "failure");
        match self {
            Self::Failure(_) => (
                StatusCode::CONFLICT,
                json!({"dtm_result": FAILURE, "message": text}),
            ),
            Self::Ongoing(_) => (
                StatusCode::TOO_EARLY,
                json!({"dtm_result": ONGOING, "message": harmless}),
            ),
            Self::Invalid(_) => (StatusCode::BAD_REQUEST, json!({"message": harmless})),
            Self::Unknown(_) => (
                StatusCode::INTERNAL_SERVER_ERROR,
                json!({"message": harmless}),
            ),
        }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match error {
            Error::Invalid(text) => Self::invalid_argument(text),
            Error::Failure(text) => Self::aborted(text),
            Error::Ongoing(text) => Self::failed_precondition(text),
            Error::Unknown(text) => Self::unknown(text),
        }
    }
}
