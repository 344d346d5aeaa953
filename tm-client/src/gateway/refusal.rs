//! The error responses that the gateway layer itself produces.

use accede_link::idempotency::{MalformedKey, Protocol, limits::MAX_IDEMPOTENT_BODY_BYTES};
use http::{HeaderValue, Response, StatusCode, header::RETRY_AFTER};
use tonic::{Code, body::Body};

use crate::{CommitError, Error, limits::MAX_RESULT_BYTES};

/// Why the layer refuses a request. Internal details are logged, but not sent to external callers.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("send an Idempotency-Key with this request, and the same key with each retry")]
    NoKey,
    #[error("nothing took effect: this gateway is not set up to keep an Idempotency-Key")]
    KeyNotKept,
    #[error(transparent)]
    MalformedKey(#[from] MalformedKey),
    #[error(
        "this Idempotency-Key was already used with a different request or different \
         credentials; use a new key"
    )]
    OtherRequest,
    #[error("the first request with this Idempotency-Key is still in progress; retry shortly")]
    Running,
    #[error("the request body is incomplete or exceeds {MAX_IDEMPOTENT_BODY_BYTES} bytes")]
    RequestBody,
    #[error(
        "nothing took effect: the response is incomplete or exceeds \
         {MAX_IDEMPOTENT_BODY_BYTES} bytes"
    )]
    AnswerBody,
    #[error("nothing took effect: the response did not indicate whether the call succeeded")]
    AnswerUnclear,
    #[error(
        "nothing took effect: a response larger than {MAX_RESULT_BYTES} bytes cannot be \
         stored for retries"
    )]
    AnswerTooLarge,
    #[error("nothing took effect: a transaction could not be begun; retry later")]
    CannotBegin(#[from] Error),
    #[error("{}", of_commit(.0))]
    Commit(#[from] CommitError),
}

fn of_commit(error: &CommitError) -> String {
    let xid = error.xid();
    if error.is_unknown() {
        format!(
            "the outcome of transaction {xid} is unknown; retry the request only with the \
         same Idempotency-Key"
        )
    } else {
        format!(
            "nothing took effect: transaction {xid} was rolled back; the request can be retried"
        )
    }
}

impl Refusal {
    pub(super) fn into_response(self, protocol: Protocol) -> Response<Body> {
        let codes = match &self {
            Self::NoKey | Self::MalformedKey(_) => (StatusCode::BAD_REQUEST, Code::InvalidArgument),
            Self::KeyNotKept => (StatusCode::NOT_IMPLEMENTED, Code::Unimplemented),
            Self::OtherRequest => (StatusCode::UNPROCESSABLE_ENTITY, Code::FailedPrecondition),
            Self::RequestBody => (StatusCode::PAYLOAD_TOO_LARGE, Code::OutOfRange),
            Self::AnswerBody | Self::AnswerUnclear | Self::AnswerTooLarge => {
                (StatusCode::BAD_GATEWAY, Code::Internal)
            }
            Self::CannotBegin(_) => (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable),
            Self::Commit(error) if error.is_unknown() => {
                (StatusCode::GATEWAY_TIMEOUT, Code::Unknown)
            }
            Self::Running | Self::Commit(_) => (StatusCode::CONFLICT, Code::Aborted),
        };
        if let Some(error) = std::error::Error::source(&self) {
            tracing::warn!(%error, "the request's transaction failed");
        }
        let mut response = protocol.refusal(codes, self.to_string());
        if matches!(self, Self::Running | Self::CannotBegin(_)) {
            response
                .headers_mut()
                .insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
