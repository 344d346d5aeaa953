//! An answer as it is kept for repeats, in Protocol Buffers: a field's number never changes.

use std::fmt;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use tonic::{Code, body::Body};

use super::limits::MAX_IDEMPOTENT_BODY_BYTES;

/// All of a response.
#[derive(prost::Message)]
pub struct Answer {
    /// The digest of the request.
    #[prost(bytes = "vec", tag = "1")]
    pub request: Vec<u8>,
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
        let list = |headers: &HeaderMap| {
            let all = headers.iter().map(|(name, value)| Header {
                name: name.to_string(),
                value: value.as_bytes().to_vec(),
            });
            all.collect()
        };
        Some(Self {
            request: Vec::new(),
            status: head.status.as_u16().into(),
            headers: list(&head.headers),
            body,
            trailers: list(&trailers),
        })
    }

    /// A redirect is one, too: it is what a form is answered with.
    pub fn is_success(&self) -> bool {
        let mut all = self.headers.iter().chain(&self.trailers);
        self.status < 400 && !all.any(|header| header.name == "grpc-status" && header.value != b"0")
    }

    /// Whether it has ended as gRPC requires.
    pub fn has_grpc_status(&self) -> bool {
        self.grpc_status().is_some()
    }

    fn grpc_status(&self) -> Option<&[u8]> {
        let mut all = self.trailers.iter().chain(&self.headers);
        all.find(|header| header.name == "grpc-status")
            .map(|header| &header.value[..])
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
        let map = |headers: Vec<Header>| -> HeaderMap {
            let read = |Header { name, value }| {
                HeaderName::try_from(name)
                    .ok()
                    .zip(HeaderValue::try_from(value).ok())
            };
            headers.into_iter().filter_map(read).collect()
        };
        let (body, trailers) = (Full::new(self.body), map(self.trailers));
        let mut response = Response::new(match trailers.is_empty() {
            true => Body::new(body),
            false => Body::new(body.with_trailers(async { Some(Ok(trailers)) })),
        });
        *response.status_mut() = StatusCode::from_u16(self.status as u16).unwrap_or_default();
        *response.headers_mut() = map(self.headers);
        response
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.grpc_status() {
            Some(code) => write!(f, "{:?}", Code::from_bytes(code)),
            None => write!(f, "{}", self.status),
        }
    }
}

/// A refusal of either layer.
pub fn plain(codes: (StatusCode, Code), text: String, is_grpc: bool) -> Response<Body> {
    crate::propagate::plain_answer(codes, text, is_grpc, Body::new)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[tokio::test]
    async fn stored_answers_stay_readable() {
        let stored =
            b"\x0a\x01r\x10\xc9\x01\x1a\x06\x0a\x01a\x12\x01b\x22\x02{}\x2a\x06\x0a\x01c\x12\x01d";
        let answer = Answer::decode(&stored[..]).expect("readable");
        assert_eq!(answer.request, b"r");
        let (head, body) = answer.into_response().into_parts();
        let (body, trailers) = whole(body).await.expect("small");
        assert_eq!((head.status.as_u16(), &body[..]), (201, &b"{}"[..]));
        assert!(head.headers["a"] == "b" && trailers["c"] == "d");
    }
}
