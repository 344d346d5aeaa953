//! An answer that is held back until its transaction has ended, and kept for repeats.

use std::fmt;

use bytes::Bytes;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use prost::Message as _;
use tonic::{Code, body::Body};

use super::limits::MAX_IDEMPOTENT_BODY_BYTES;

const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// All of a response.
#[derive(Debug)]
pub struct Answer {
    status: StatusCode,
    headers: HeaderMap,
    /// For the layers further out; repeats do not get them.
    extensions: Extensions,
    body: Bytes,
    trailers: HeaderMap,
}

/// As it is stored, in Protocol Buffers: a field's number never changes.
#[derive(prost::Message)]
struct Kept {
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

/// A whole body and its trailers; `None`: it broke off or is too large.
pub async fn whole(body: Body) -> Option<(Bytes, HeaderMap)> {
    let all = Limited::new(body, MAX_IDEMPOTENT_BODY_BYTES)
        .collect()
        .await
        .ok()?;
    let trailers = all.trailers().cloned().unwrap_or_default();
    Some((all.to_bytes(), trailers))
}

impl Answer {
    /// `None`: as in [`whole`].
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

    /// What is stored for the repeats of the request that has this digest.
    pub fn to_kept(&self, request: Vec<u8>) -> Vec<u8> {
        let list = |headers: &HeaderMap| {
            let all = headers.iter().map(|(name, value)| Header {
                name: name.to_string(),
                value: value.as_bytes().to_vec(),
            });
            all.collect()
        };
        let kept = Kept {
            request,
            status: self.status.as_u16().into(),
            headers: list(&self.headers),
            body: self.body.clone(),
            trailers: list(&self.trailers),
        };
        kept.encode_to_vec()
    }

    /// The digest of its request, and the answer. `None`: the bytes cannot be read.
    pub fn from_kept(bytes: &[u8]) -> Option<(Vec<u8>, Self)> {
        let map = |headers: Vec<Header>| -> HeaderMap {
            let read = |Header { name, value }| {
                HeaderName::try_from(name)
                    .ok()
                    .zip(HeaderValue::try_from(value).ok())
            };
            headers.into_iter().filter_map(read).collect()
        };
        let kept = Kept::decode(bytes).ok()?;
        let answer = Self {
            status: StatusCode::from_u16(kept.status as u16).unwrap_or_default(),
            headers: map(kept.headers),
            extensions: Extensions::new(),
            body: kept.body,
            trailers: map(kept.trailers),
        };
        Some((kept.request, answer))
    }

    /// A redirect is one, too: it is what a form is answered with.
    pub fn is_success(&self) -> bool {
        self.status.as_u16() < 400 && self.grpc_statuses().all(|status| status == "0")
    }

    /// Whether it has ended as gRPC requires.
    pub fn has_grpc_status(&self) -> bool {
        self.grpc_statuses().next().is_some()
    }

    fn grpc_statuses(&self) -> impl Iterator<Item = &HeaderValue> {
        [&self.trailers, &self.headers]
            .into_iter()
            .flat_map(|headers| headers.get_all(GRPC_STATUS))
    }

    /// For a repeat of its request.
    pub fn into_replay(self) -> Response<Body> {
        let mut response = self.into_response();
        response
            .headers_mut()
            .insert("idempotent-replayed", HeaderValue::from_static("true"));
        response
    }

    /// As it came.
    pub fn into_response(self) -> Response<Body> {
        let (body, trailers) = (Full::new(self.body), self.trailers);
        let mut response = Response::new(match trailers.is_empty() {
            true => Body::new(body),
            false => Body::new(body.with_trailers(async { Some(Ok(trailers)) })),
        });
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        *response.extensions_mut() = self.extensions;
        response
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.grpc_statuses().next() {
            Some(code) => write!(f, "{:?}", Code::from_bytes(code.as_bytes())),
            None => write!(f, "{}", self.status.as_u16()),
        }
    }
}

/// A refusal of either layer.
pub fn plain(codes: (StatusCode, Code), text: String, is_grpc: bool) -> Response<Body> {
    crate::propagate::plain_answer(codes, text, is_grpc, Body::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stored_answers_stay_readable() {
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
