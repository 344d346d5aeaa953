//! How services and the coordinator say that something has worked, has failed, or goes on.

use http::StatusCode;
use serde_json::{Value, json};
use tonic::{Code, Status};

/// Wherever these words stand in a body, they count for more than its status.
const FAILURE: &str = "FAILURE";
const ONGOING: &str = "ONGOING";

/// What a service has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is done.
    Success,
    /// It cannot be done.
    Failure,
    /// It is being done.
    Ongoing,
    /// Nobody knows.
    Unknown,
}

impl Verdict {
    /// Of an answer by HTTP.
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

    /// Of an error of gRPC.
    #[must_use]
    pub fn of_grpc(status: &Status) -> Self {
        match (status.code(), status.message()) {
            (Code::FailedPrecondition, _) | (Code::Aborted, ONGOING) => Self::Ongoing,
            (Code::Aborted, _) => Self::Failure,
            _ => Self::Unknown,
        }
    }
}

/// Why the coordinator does not answer with a success.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The caller must correct its request. That says nothing about the transaction.
    #[error("{0}")]
    Invalid(String),
    /// The transaction is decided otherwise; a repeat does not help.
    #[error("{0}")]
    Failure(String),
    /// The transaction has not ended yet; the caller may ask again.
    #[error("{0}")]
    Ongoing(String),
    /// The request may have taken effect; the caller may repeat it.
    #[error("{0}")]
    Unknown(String),
}

impl Error {
    /// The status and body for HTTP. A word in a gid or a quoted answer does not change their meaning.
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
