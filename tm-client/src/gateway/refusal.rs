//! What the layer answers by itself.

use accede_link::idempotency::{MalformedKey, Protocol, limits::MAX_IDEMPOTENT_BODY_BYTES};
use http::{HeaderValue, Response, StatusCode, header::RETRY_AFTER};
use tonic::{Code, body::Body};

use crate::{CommitError, Error, limits::MAX_RESULT_BYTES};

/// Callers from outside are not told what went wrong inside; the log is.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("send an Idempotency-Key with this request, and the same one with each repeat")]
    NoKey,
    #[error(transparent)]
    MalformedKey(#[from] MalformedKey),
    #[error(
        "this Idempotency-Key belongs to another request or to other credentials; use a new key"
    )]
    OtherRequest,
    #[error(
        "the first request with this Idempotency-Key has not ended; repeat this one in a moment"
    )]
    Running,
    #[error("the body broke off, or has more than {MAX_IDEMPOTENT_BODY_BYTES} bytes")]
    RequestBody,
    #[error(
        "nothing took effect: the answer broke off, or has more than {MAX_IDEMPOTENT_BODY_BYTES} bytes"
    )]
    AnswerBody,
    #[error("nothing took effect: the answer did not say clearly whether the call succeeded")]
    AnswerUnclear,
    #[error(
        "nothing took effect: an answer with more than {MAX_RESULT_BYTES} bytes cannot be kept for repeats"
    )]
    AnswerTooLarge,
    #[error("nothing took effect: no transaction can be begun now; repeat the request later")]
    CannotBegin(#[from] Error),
    #[error("{}", of_commit(.0))]
    Commit(#[from] CommitError),
}

fn of_commit(error: &CommitError) -> String {
    let xid = error.xid();
    match error.is_unknown() {
        true => format!(
            "whether transaction {xid} took effect is not known; repeat the request only with the same Idempotency-Key"
        ),
        false => format!(
            "nothing took effect: transaction {xid} was rolled back; the request may be repeated"
        ),
    }
}

impl Refusal {
    pub(super) fn into_response(self, protocol: Protocol) -> Response<Body> {
        let codes = match &self {
            Self::NoKey | Self::MalformedKey(_) => (StatusCode::BAD_REQUEST, Code::InvalidArgument),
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
            tracing::warn!(%error, "the transaction of a request has failed");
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
