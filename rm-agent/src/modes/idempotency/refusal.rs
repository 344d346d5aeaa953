//! The error responses that the layer itself sends.

use accede_link::idempotency::{MalformedKey, Protocol, limits::MAX_IDEMPOTENT_BODY_BYTES};
use http::{Response, StatusCode};
use tonic::{Code, body::Body};

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("this request requires an Idempotency-Key; send the same key with every retry")]
    NoKey,
    #[error(transparent)]
    MalformedKey(#[from] MalformedKey),
    #[error("the Idempotency-Key was not issued by this service, or has expired; fetch a new one")]
    NoToken,
    #[error(
        "the Idempotency-Key was used for another request or with other credentials; use a new key"
    )]
    OtherRequest,
    #[error(
        "the request with this Idempotency-Key took effect long ago, and its response is no \
         longer stored"
    )]
    AnswerForgotten,
    #[error("the request body is incomplete or exceeds {MAX_IDEMPOTENT_BODY_BYTES} bytes")]
    RequestBody,
    #[error(
        "the response is incomplete or exceeds {MAX_IDEMPOTENT_BODY_BYTES} bytes; nothing \
         took effect"
    )]
    AnswerBody,
    #[error(
        "nothing took effect: the response did not clearly indicate whether the call succeeded"
    )]
    AnswerUnclear,
    #[error("the request may or may not have taken effect; retry it with the same Idempotency-Key")]
    Database(#[from] sqlx::Error),
}

impl Refusal {
    pub(super) fn into_response(self, protocol: Protocol) -> Response<Body> {
        let codes = match &self {
            Self::NoKey | Self::MalformedKey(_) | Self::NoToken => {
                (StatusCode::BAD_REQUEST, Code::InvalidArgument)
            }
            Self::OtherRequest => (StatusCode::UNPROCESSABLE_ENTITY, Code::FailedPrecondition),
            Self::AnswerForgotten => (StatusCode::CONFLICT, Code::AlreadyExists),
            Self::RequestBody => (StatusCode::PAYLOAD_TOO_LARGE, Code::OutOfRange),
            Self::AnswerBody | Self::AnswerUnclear => {
                (StatusCode::INTERNAL_SERVER_ERROR, Code::Internal)
            }
            Self::Database(error) => {
                // Log the database's error instead of revealing it to external callers.
                tracing::warn!(%error, "a request's local transaction failed");
                (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable)
            }
        };
        protocol.refusal(codes, self.to_string())
    }
}
