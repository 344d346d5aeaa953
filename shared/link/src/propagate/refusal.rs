//! The error responses that the server layers send instead of the handler's response.

use std::sync::Arc;

use accede_proto::{XID_HEADER, Xid};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use tonic::{Code, Status};

use super::{IncomingBody, InvalidHeader};

/// Why the layer responds with an error instead of the handler's response.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages describe the variants")]
pub enum Refusal {
    #[error(transparent)]
    Unreadable(#[from] InvalidHeader),
    #[error(
        "this service requires a transaction, and the request has no header {XID_HEADER}; \
         nothing was done. Usual causes: the caller's client has no layer that sends it \
         (StrictOutgoingXidMiddleware, StrictGrpcXid); the call was made in a task started with \
         `tokio::spawn` instead of `spawn_in_transaction`; or the call was made outside any \
         transaction"
    )]
    Outside,
    #[error("transaction {xid} must roll back: {reason}")]
    Doomed { xid: Xid, reason: Arc<str> },
}

impl Refusal {
    /// The handler's headers that stay with its body. Others, such as cookies, belong to its success.
    pub const BODY_HEADERS: [&str; 3] = ["content-type", "content-encoding", "content-length"];

    /// Whether a handler's body of this type can stand in for the refusal's text. Callers read an
    /// error's body to its end, which an event stream may never reach.
    #[must_use]
    pub fn can_keep(content_type: &[u8]) -> bool {
        !content_type
            .to_ascii_lowercase()
            .starts_with(b"text/event-stream")
    }

    /// The HTTP status of the response.
    #[must_use]
    pub fn status(&self) -> u16 {
        self.codes().0.as_u16()
    }

    fn codes(&self) -> (StatusCode, Code) {
        match self {
            Self::Doomed { .. } | Self::Unreadable(InvalidHeader::Unchecked { .. }) => {
                (StatusCode::FAILED_DEPENDENCY, Code::Aborted)
            }
            Self::Unreadable(_) => (StatusCode::BAD_REQUEST, Code::InvalidArgument),
            Self::Outside => (StatusCode::BAD_REQUEST, Code::FailedPrecondition),
        }
    }

    /// Builds the error response, for gRPC or for plain HTTP.
    pub(super) fn to_response<B>(&self, grpc: bool) -> Response<IncomingBody<B>> {
        plain_response(self.codes(), self.to_string(), grpc, IncomingBody::refusal)
    }

    /// Like [`to_response`](Self::to_response), but keeps the handler's body, which may tell the caller
    /// why. The layer accepts any type of body, so only the content type shows that there is one.
    pub(super) fn replace<B>(
        &self,
        success: Response<IncomingBody<B>>,
        grpc: bool,
    ) -> Response<IncomingBody<B>> {
        let content_type = success.headers().get(header::CONTENT_TYPE);
        if grpc || !content_type.is_some_and(|kind| Self::can_keep(kind.as_bytes())) {
            return self.to_response(grpc);
        }
        let (head, body) = success.into_parts();
        let mut response = Response::new(body);
        *response.status_mut() = self.codes().0;
        for name in Self::BODY_HEADERS {
            for value in head.headers.get_all(name) {
                response.headers_mut().append(name, value.clone());
            }
        }
        response
    }
}

/// Builds a layer's own error response, in the protocol of the request.
pub(crate) fn plain_response<B: Default>(
    (status, code): (StatusCode, Code),
    text: String,
    grpc: bool,
    body: fn(String) -> B,
) -> Response<B> {
    if grpc {
        return Status::new(code, text).into_http();
    }
    let mut response = Response::new(body(text));
    *response.status_mut() = status;
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

/// Returns true if these are the headers of a gRPC call.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Whether a strict service requires a transaction for this request. Safe HTTP methods only read,
/// but there is no way to tell whether a gRPC call writes.
pub(super) fn needs_transaction(method: &Method, headers: &HeaderMap) -> bool {
    !method.is_safe() || is_grpc(headers)
}
