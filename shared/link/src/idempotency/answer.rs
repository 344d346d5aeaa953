//! A response that is buffered until its transaction ends, and stored for retries.

use std::fmt;

use bytes::Bytes;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use prost::Message as _;
use tonic::{Code, body::Body};

use super::{
    limits::MAX_IDEMPOTENT_BODY_BYTES,
    protocol::{self, Protocol},
};

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// How a response affects its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The transaction commits.
    Success,
    /// The transaction rolls back, and the response reports a failure.
    Failure,
    /// The transaction rolls back. The response must be replaced, because the caller could mistake
    /// it for a success.
    Unclear,
}

/// A fully buffered response.
#[derive(Debug)]
pub struct Answer {
    status: StatusCode,
    headers: HeaderMap,
    /// The response's extensions, which are passed to outer layers but not stored for retries.
    extensions: Extensions,
    body: Bytes,
    trailers: HeaderMap,
}

/// A response as it is stored, in Protocol Buffers. Field numbers must never change.
#[derive(prost::Message)]
struct StoredResponse {
    /// The digest of the request.
    #[prost(bytes = "vec", tag = "1")]
    request: Vec<u8>,
    #[prost(uint32, tag = "2")]
    status: u32,
    #[prost(message, repeated, tag = "3")]
    headers: Vec<Header>,
    #[prost(bytes = "bytes", tag = "4")]
    body: Bytes,
    #[prost(message, repeated, tag = "5")]
    trailers: Vec<Header>,
}

#[derive(prost::Message)]
struct Header {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// Reads a whole body and its trailers. Returns `None` if it is incomplete or too large.
pub async fn whole(body: Body) -> Option<(Bytes, HeaderMap)> {
    let all = Limited::new(body, MAX_IDEMPOTENT_BODY_BYTES)
        .collect()
        .await
        .ok()?;
    let trailers = all.trailers().cloned().unwrap_or_default();
    Some((all.to_bytes(), trailers))
}

impl Answer {
    /// Buffers a response. Returns `None` if its body is incomplete or too large.
    pub async fn read(response: Response<Body>) -> Option<Self> {
        let (head, body) = response.into_parts();
        let (body, trailers) = whole(body).await?;
        Some(Self {
            status: head.status,
            headers: head.headers,
            extensions: head.extensions,
            body,
            trailers,
        })
    }

    /// Encodes the response for storage, together with the digest of its request.
    pub fn to_kept(&self, request: Vec<u8>) -> Vec<u8> {
        let list = |headers: &HeaderMap| {
            let all = headers.iter().map(|(name, value)| Header {
                name: name.to_string(),
                value: value.as_bytes().to_vec(),
            });
            all.collect()
        };
        let stored = StoredResponse {
            request,
            status: self.status.as_u16().into(),
            headers: list(&self.headers),
            body: self.body.clone(),
            trailers: list(&self.trailers),
        };
        stored.encode_to_vec()
    }

    /// Decodes a stored request digest and response. Returns `None` if the bytes are invalid.
    pub fn from_kept(bytes: &[u8]) -> Option<(Vec<u8>, Self)> {
        let map = |headers: Vec<Header>| -> HeaderMap {
            let read = |Header { name, value }| {
                HeaderName::try_from(name)
                    .ok()
                    .zip(HeaderValue::try_from(value).ok())
            };
            headers.into_iter().filter_map(read).collect()
        };
        let stored = StoredResponse::decode(bytes).ok()?;
        let answer = Self {
            status: StatusCode::from_u16(stored.status as u16).unwrap_or_default(),
            headers: map(stored.headers),
            extensions: Extensions::new(),
            body: stored.body,
            trailers: map(stored.trailers),
        };
        Some((stored.request, answer))
    }

    /// Classifies the response as a caller that uses this protocol would.
    pub fn verdict(&self, request_protocol: Protocol) -> Verdict {
        // 307 and 308 ask the caller to repeat the request, so they count as refusals. Other
        // redirects are normal responses to a submitted form.
        let is_refused = self.status.as_u16() >= 400
            || matches!(
                self.status,
                StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT
            );
        let (in_headers, in_trailers) = (statuses(&self.headers), statuses(&self.trailers));
        let in_body = self.statuses_in_body(request_protocol);
        let is_ok = |codes: &Option<Vec<Code>>| {
            codes
                .as_ref()
                .is_some_and(|all| all.iter().all(|code| *code == Code::Ok))
        };
        let nothing_failed =
            !is_refused && [&in_headers, &in_trailers, &in_body].into_iter().all(is_ok);
        // Count only the statuses that the caller can see. gRPC-Web and Connect clients do not read
        // HTTP trailers.
        let seen = match request_protocol {
            Protocol::Http if nothing_failed => return Verdict::Success,
            Protocol::Http if is_refused => return Verdict::Failure,
            Protocol::Http => return Verdict::Unclear,
            Protocol::Grpc => [in_headers, in_trailers],
            Protocol::GrpcWeb | Protocol::GrpcWebText => [in_headers, in_body],
            Protocol::ConnectStream => [None, in_body],
        };
        let seen: Vec<Code> = seen.into_iter().flatten().flatten().collect();
        if nothing_failed && self.status == StatusCode::OK && !seen.is_empty() {
            Verdict::Success
        } else if !seen.contains(&Code::Ok) && (!seen.is_empty() || self.status.as_u16() >= 300) {
            Verdict::Failure
        } else {
            Verdict::Unclear
        }
    }

    fn statuses_in_body(&self, request_protocol: Protocol) -> Option<Vec<Code>> {
        match Protocol::of(&self.headers) {
            Protocol::Http => request_protocol.statuses_in(&self.body),
            own => own.statuses_in(&self.body),
        }
    }

    /// Converts this stored response into the HTTP response to a retried request.
    pub fn into_replay(self) -> Response<Body> {
        let mut response = self.into_response();
        response
            .headers_mut()
            .insert("idempotent-replayed", HeaderValue::from_static("true"));
        response
    }

    /// Converts this back into the original response.
    pub fn into_response(self) -> Response<Body> {
        let (body, trailers) = (Full::new(self.body), self.trailers);
        let mut response = Response::new(if trailers.is_empty() {
            Body::new(body)
        } else {
            Body::new(body.with_trailers(async { Some(Ok(trailers)) }))
        });
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        *response.extensions_mut() = self.extensions;
        response
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = [
            statuses(&self.trailers),
            statuses(&self.headers),
            self.statuses_in_body(Protocol::Http),
        ];
        match all.iter().flatten().flatten().next() {
            Some(code) => write!(f, "{code:?}"),
            None => write!(f, "{}", self.status.as_u16()),
        }
    }
}

/// Returns all `grpc-status` values, or `None` if any of them is invalid.
fn statuses(headers: &HeaderMap) -> Option<Vec<Code>> {
    let values = headers.get_all(GRPC_STATUS).iter();
    values
        .map(|value| protocol::status(value.as_bytes()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(flags: u8, content: &str) -> Vec<u8> {
        [
            &[flags][..],
            &(content.len() as u32).to_be_bytes(),
            content.as_bytes(),
        ]
        .concat()
    }

    fn grpc_status(value: &str) -> HeaderMap {
        let value = HeaderValue::from_str(value)
            .ok()
            .filter(|value| !value.is_empty());
        value
            .map(|value| (GRPC_STATUS, value))
            .into_iter()
            .collect()
    }

    /// Classifies a response whose request had the same content type.
    fn verdict(
        kind: &'static str,
        status: u16,
        [header, trailer]: [&str; 2],
        body: &[u8],
    ) -> Verdict {
        let mut headers = grpc_status(header);
        headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static(kind));
        let answer = Answer {
            status: StatusCode::from_u16(status).expect("a status"),
            headers,
            extensions: Extensions::new(),
            body: Bytes::copy_from_slice(body),
            trailers: grpc_status(trailer),
        };
        answer.verdict(Protocol::of(&answer.headers))
    }

    #[test]
    fn response_with_ambiguous_http_and_grpc_statuses_is_neither_success_nor_failure() {
        use Verdict::{Failure, Success, Unclear};
        for (kind, status, statuses, expected) in [
            ("text/html", 201, ["", ""], Success),
            ("text/html", 303, ["", ""], Success),
            ("text/html", 307, ["", ""], Failure),
            ("text/html", 308, ["", ""], Failure),
            ("text/html", 404, ["0", ""], Failure),
            ("text/html", 200, ["", "5"], Unclear),
            ("application/grpc", 200, ["", "0"], Success),
            ("application/grpc", 200, ["", "00"], Success),
            ("application/grpc+proto", 200, ["5", ""], Failure),
            ("application/grpc", 503, ["", ""], Failure),
            ("application/grpc", 303, ["", ""], Failure),
            ("application/grpc", 200, ["", ""], Unclear),
            ("application/grpc", 200, ["", "fine"], Unclear),
            ("application/grpc", 200, ["0", "5"], Unclear),
            ("application/grpc", 500, ["0", ""], Unclear),
            ("application/grpc-web", 200, ["0", ""], Success),
            ("application/grpc-web", 200, ["7", ""], Failure),
            ("application/grpc-web", 200, ["", "0"], Unclear),
        ] {
            assert_eq!(
                verdict(kind, status, statuses, b""),
                expected,
                "{kind} {status} {statuses:?}"
            );
        }
    }

    #[test]
    fn grpc_web_and_connect_statuses_are_read_from_the_body() {
        use Verdict::{Failure, Success, Unclear};
        use base64::{Engine as _, prelude::BASE64_STANDARD};
        let message = frame(0, "grpc-status:9");
        for (end, expected) in [
            (frame(0x80, "grpc-status:0\r\n"), Success),
            (
                frame(0x80, "grpc-message: grpc-status:3\r\nGrpc-Status: 0"),
                Success,
            ),
            (
                frame(0x80, "grpc-status:3\r\ngrpc-message:grpc-status:0\r\n"),
                Failure,
            ),
            (frame(0x80, "grpc-message:none"), Unclear),
            (frame(0x81, "grpc-status:0"), Unclear),
            (frame(0x80, "grpc-status:0\r\n")[..18].to_vec(), Unclear),
            (
                [frame(0x80, "grpc-status:0"), frame(0x80, "grpc-status:3")].concat(),
                Unclear,
            ),
            (Vec::new(), Unclear),
        ] {
            let (whole, none) = ([&message[..], &end].concat(), ["", ""]);
            let in_parts =
                [&message[..4], &message[4..], &end].map(|part| BASE64_STANDARD.encode(part));
            let found = [
                verdict("Application/GRPC-Web+proto", 200, none, &whole),
                verdict(
                    "application/grpc-web-text",
                    200,
                    none,
                    BASE64_STANDARD.encode(&whole).as_bytes(),
                ),
                verdict(
                    "application/grpc-web-text+proto",
                    200,
                    none,
                    in_parts.concat().as_bytes(),
                ),
            ];
            assert_eq!(found, [expected; 3], "{}", end.escape_ascii());
        }
        for (end, expected) in [
            ("{}", Success),
            (r#"{"error":{"code":"aborted"}}"#, Failure),
            ("{", Unclear),
        ] {
            let body = [frame(0, "{}"), frame(2, end)].concat();
            assert_eq!(
                verdict("application/connect+json", 200, ["", ""], &body),
                expected
            );
        }
    }

    #[tokio::test]
    async fn stored_response_format_stays_readable() {
        let stored =
            b"\x0a\x01r\x10\xc9\x01\x1a\x06\x0a\x01a\x12\x01b\x22\x02{}\x2a\x06\x0a\x01c\x12\x01d";
        let (request, answer) = Answer::from_kept(stored).expect("readable");
        assert_eq!(request, b"r");
        assert_eq!(answer.to_kept(request), stored);
        let (head, body) = answer.into_response().into_parts();
        let (body, trailers) = whole(body).await.expect("small");
        assert_eq!((head.status.as_u16(), &body[..]), (201, &b"{}"[..]));
        assert!(head.headers["a"] == "b" && trailers["c"] == "d");
    }
}
