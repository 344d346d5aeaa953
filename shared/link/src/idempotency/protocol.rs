//! Locates the status of a call in each supported protocol.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use tonic::{Code, body::Body};

/// The protocol of a request or response, as indicated by its content type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The HTTP status is the only status.
    Http,
    /// The status is in the trailers, or in the headers of a response without a body.
    Grpc,
    /// The status is in the last frame of the body, or in the headers of a response without a body.
    GrpcWeb,
    /// Like gRPC-Web, with a base64-encoded body.
    GrpcWebText,
    /// Connect streaming: the status is in the last frame of the body, as JSON.
    ConnectStream,
}

/// The flags that mark the final, uncompressed status frame of a gRPC-Web or a Connect body.
const WEB_TRAILERS: u8 = 0x80;
const CONNECT_END: u8 = 0x02;

impl Protocol {
    /// Detects the protocol from a message's headers.
    pub fn of(headers: &HeaderMap) -> Self {
        let given = headers
            .get(CONTENT_TYPE)
            .map_or(&[][..], HeaderValue::as_bytes);
        let is = |kind: &str| {
            let start = given.get(..kind.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(kind.as_bytes()))
        };
        // The order matters, because the gRPC content types are prefixes of each other.
        let all = [
            Self::GrpcWebText,
            Self::GrpcWeb,
            Self::Grpc,
            Self::ConnectStream,
        ];
        all.into_iter()
            .find(|one| is(one.content_type()))
            .unwrap_or(Self::Http)
    }

    const fn content_type(self) -> &'static str {
        match self {
            Self::Http => "text/plain",
            Self::Grpc => "application/grpc",
            Self::GrpcWeb => "application/grpc-web",
            Self::GrpcWebText => "application/grpc-web-text",
            Self::ConnectStream => "application/connect+",
        }
    }

    /// Builds an error response of the idempotency layer, in this protocol's format.
    pub fn refusal(self, codes: (StatusCode, Code), text: String) -> Response<Body> {
        let is_grpc = matches!(self, Self::Grpc | Self::GrpcWeb | Self::GrpcWebText);
        let mut response = crate::propagate::plain_response(codes, text, is_grpc, Body::new);
        if is_grpc {
            let kind = HeaderValue::from_static(self.content_type());
            response.headers_mut().insert(CONTENT_TYPE, kind);
        }
        response
    }

    /// Returns the gRPC statuses in a response body, or `None` if the body is truncated or its last
    /// frame is invalid.
    pub(super) fn statuses_in(self, body: &[u8]) -> Option<Vec<Code>> {
        match self {
            Self::Http | Self::Grpc => Some(Vec::new()),
            _ if body.is_empty() => Some(Vec::new()),
            Self::GrpcWeb => {
                let lines = last_frame(body, WEB_TRAILERS)?.split(|byte| *byte == b'\n');
                let fields = lines.filter_map(|line| str::from_utf8(line).ok()?.split_once(':'));
                fields
                    .filter(|(name, _)| name.trim().eq_ignore_ascii_case("grpc-status"))
                    .map(|(_, value)| status(value.as_bytes()))
                    .collect()
            }
            Self::GrpcWebText => Self::GrpcWeb.statuses_in(&from_base64(body)?),
            Self::ConnectStream => {
                let end: serde_json::Map<_, _> =
                    serde_json::from_slice(last_frame(body, CONNECT_END)?).ok()?;
                let has_failed = end.get("error").is_some_and(|error| !error.is_null());
                Some(vec![if has_failed { Code::Unknown } else { Code::Ok }])
            }
        }
    }
}

/// The value of `grpc-status`, read as a number, as clients do.
pub(super) fn status(value: &[u8]) -> Option<Code> {
    str::from_utf8(value)
        .ok()?
        .trim()
        .parse()
        .ok()
        .map(Code::from_i32)
}

/// Returns the content of the last frame, if it has these flags and all earlier frames are
/// messages.
fn last_frame(mut body: &[u8], wanted: u8) -> Option<&[u8]> {
    loop {
        let ([flags, length @ ..], rest) = body.split_first_chunk::<5>()?;
        let (content, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        // Flags 0 and 1 mark a plain and a compressed message.
        if *flags > 1 {
            return (*flags == wanted && rest.is_empty()).then_some(content);
        }
        body = rest;
    }
}

/// Decodes a gRPC-Web text body. Servers encode each frame separately, so there may be padding in
/// the middle.
fn from_base64(text: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut rest = text.trim_ascii_end();
    while !rest.is_empty() {
        let padding = rest.iter().position(|byte| *byte == b'=');
        let end = padding.map_or(rest.len(), |at| (at + 1).next_multiple_of(4));
        let (part, after) = rest.split_at_checked(end)?;
        BASE64_STANDARD.decode_vec(part, &mut bytes).ok()?;
        rest = after;
    }
    Some(bytes)
}
