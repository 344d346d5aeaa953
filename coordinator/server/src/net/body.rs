//! Bounds what a request's body can cost: the time that it takes to arrive, and the memory that its
//! gRPC messages take once they are decoded.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use axum::body::Body;
use bytes::Bytes;
use http::{Request, Uri};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tower::BoxError;

use super::{guard::is_grpc, lists};
use crate::limits::{MESSAGE_BYTES, WHOLE_BODY};

/// The size of the prefix of each gRPC message: a compression flag and the length.
pub(crate) const HEAD_BYTES: usize = 5;

pub(super) fn bounded(request: Request<Incoming>) -> Request<Body> {
    let path = request.uri().path();
    let is_stream = path.ends_with("/Session") || path.ends_with("/ServerReflectionInfo");
    let messages = is_grpc(request.headers()).then(|| Messages {
        uri: request.uri().clone(),
        ..Messages::default()
    });
    request.map(|incoming| {
        Body::new(Bounded {
            incoming,
            // Only the body of a gRPC stream may stay open without a deadline.
            is_stream: is_stream && messages.is_some(),
            deadline: None,
            messages,
        })
    })
}

struct Bounded {
    incoming: Incoming,
    is_stream: bool,
    /// The deadline for the whole body to arrive. It starts when the body first has to wait for
    /// data, which most requests never do.
    deadline: Option<Pin<Box<Sleep>>>,
    messages: Option<Messages>,
}

impl http_body::Body for Bounded {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match Pin::new(&mut self.incoming).poll_frame(context)? {
            Poll::Ready(Some(frame)) => {
                if let (Some(messages), Some(bytes)) = (&mut self.messages, frame.data_ref()) {
                    messages.follow(bytes)?;
                }
                Poll::Ready(Some(Ok(frame)))
            }
            Poll::Ready(None) => Poll::Ready(None),
            Poll::Pending if self.is_stream => Poll::Pending,
            Poll::Pending => {
                let deadline = self
                    .deadline
                    .get_or_insert_with(|| Box::pin(sleep(WHOLE_BODY)));
                deadline.as_mut().poll(context).map(|()| {
                    let text = format!("the request did not arrive in full within {WHOLE_BODY:?}");
                    Some(Err(Status::deadline_exceeded(text).into()))
                })
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

/// Tracks the boundaries of the gRPC messages in a request body. It buffers a large message until
/// it is complete, in order to estimate its decoded size.
#[derive(Default)]
struct Messages {
    uri: Uri,
    head: [u8; HEAD_BYTES],
    head_bytes: usize,
    /// How many bytes of the current message have not arrived yet.
    missing: usize,
    copy: Option<Vec<u8>>,
}

impl Messages {
    /// Processes the next bytes of the body. For a message that is too costly to decode, this fails
    /// before the decoder gets the last bytes.
    fn follow(&mut self, mut bytes: &[u8]) -> Result<(), Status> {
        while let [first, rest @ ..] = bytes {
            if self.missing == 0 {
                self.head[self.head_bytes] = *first;
                (self.head_bytes, bytes) = ((self.head_bytes + 1) % HEAD_BYTES, rest);
                if let (0, [_, length @ ..]) = (self.head_bytes, self.head) {
                    self.missing = u32::from_be_bytes(length) as usize;
                    // Estimate the decoded size only for a message that could be too costly. One
                    // above the message size limit needs no estimate, because the decoder refuses
                    // it by its length.
                    let needs_count =
                        (lists::HARMLESS_BYTES..=MESSAGE_BYTES).contains(&self.missing);
                    self.copy = needs_count.then(Vec::new);
                }
                continue;
            }
            let part;
            (part, bytes) = bytes.split_at(self.missing.min(bytes.len()));
            self.missing -= part.len();
            if let Some(copy) = &mut self.copy {
                copy.extend_from_slice(part);
            }
            if let Some(whole) = self.copy.take_if(|_| self.missing == 0) {
                lists::check_protobuf(self.uri.path(), &whole)?;
            }
        }
        Ok(())
    }
}
