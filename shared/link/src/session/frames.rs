//! The frame types of transaction sessions and branch sessions.

use std::{
    fmt,
    fmt::Debug,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
};

use accede_proto::ProofKey;
use accede_proto::v1::{
    BranchEvent, BranchRequest, Refusal, TransactionEvent, TransactionRequest, branch_event,
    branch_request, branches_client::BranchesClient, transaction_event, transaction_request,
    transactions_client::TransactionsClient,
};
use futures_util::{
    future::BoxFuture,
    stream::{BoxStream, Stream, StreamExt as _},
};
use tonic::{
    Request, Response, Status, Streaming,
    metadata::{AsciiMetadataValue, MetadataMap},
    transport::Channel,
};

/// Describes a bidirectional stream to the coordinator: its frame types and how to open it.
///
/// Requests and events both have a tag and a body. A response echoes the tag of its request. An
/// event with tag 0 is a notification.
pub trait Frames: Debug + Send + Sync + Sized + 'static {
    /// A frame sent to the coordinator.
    type Request: Send + 'static;
    /// A frame received from the coordinator.
    type Event: Send + 'static;
    /// The body of a request.
    type Ask: Clone + Debug + Send + Sync + 'static;
    /// The body of an event.
    type Answer: Debug + Send + 'static;

    /// The service's name, for logs.
    const SERVICE: &'static str;

    /// Builds a request frame.
    fn request(tag: u64, body: Self::Ask) -> Self::Request;
    /// Encoded length of a request's body in bytes.
    fn length(body: &Self::Ask) -> usize;
    /// Splits an event into its tag and body. The body is `None` if this version does not know its
    /// type.
    fn event(event: Self::Event) -> (u64, Option<Self::Answer>);
    /// Extracts the refusal from a response.
    ///
    /// # Errors
    /// Returns the response unchanged if it is not a refusal.
    fn refusal(answer: Self::Answer) -> Result<Refusal, Self::Answer>;
    /// Returns the cluster id in an opening response, or `None` for any other event.
    fn cluster_id(answer: &Self::Answer) -> Option<&[u8]>;
    /// Returns the key for proofs in an opening response.
    fn proof_key(answer: &Self::Answer) -> Option<ProofKey>;
    /// Opens the stream.
    fn open(
        channel: Channel,
        outbound: Outbound<Self::Request>,
    ) -> BoxFuture<'static, Result<Streaming<Self::Event>, Status>>;
}

/// The frames of a transaction manager's session.
#[derive(Clone, Copy, Debug)]
pub struct TransactionFrames;

impl Frames for TransactionFrames {
    type Request = TransactionRequest;
    type Event = TransactionEvent;
    type Ask = transaction_request::Body;
    type Answer = transaction_event::Body;

    const SERVICE: &'static str = "transactions";

    fn request(tag: u64, body: Self::Ask) -> Self::Request {
        TransactionRequest {
            tag,
            body: Some(body),
        }
    }

    fn length(body: &Self::Ask) -> usize {
        body.encoded_len()
    }

    fn event(event: Self::Event) -> (u64, Option<Self::Answer>) {
        (event.tag, event.body)
    }

    fn refusal(answer: Self::Answer) -> Result<Refusal, Self::Answer> {
        match answer {
            transaction_event::Body::Refusal(refusal) => Ok(refusal),
            other => Err(other),
        }
    }

    fn cluster_id(answer: &Self::Answer) -> Option<&[u8]> {
        match answer {
            transaction_event::Body::Lease(lease) => Some(&lease.cluster_id),
            _ => None,
        }
    }

    fn proof_key(answer: &Self::Answer) -> Option<ProofKey> {
        match answer {
            transaction_event::Body::Lease(lease) => ProofKey::from_wire(&lease.proof_key),
            _ => None,
        }
    }

    fn open(
        channel: Channel,
        outbound: Outbound<Self::Request>,
    ) -> BoxFuture<'static, Result<Streaming<Self::Event>, Status>> {
        Box::pin(
            outbound.send(|request| async move {
                TransactionsClient::new(channel).session(request).await
            }),
        )
    }
}

/// The frames of a resource manager's session.
#[derive(Clone, Copy, Debug)]
pub struct BranchFrames;

impl Frames for BranchFrames {
    type Request = BranchRequest;
    type Event = BranchEvent;
    type Ask = branch_request::Body;
    type Answer = branch_event::Body;

    const SERVICE: &'static str = "branches";

    fn request(tag: u64, body: Self::Ask) -> Self::Request {
        BranchRequest {
            tag,
            body: Some(body),
        }
    }

    fn length(body: &Self::Ask) -> usize {
        body.encoded_len()
    }

    fn event(event: Self::Event) -> (u64, Option<Self::Answer>) {
        (event.tag, event.body)
    }

    fn refusal(answer: Self::Answer) -> Result<Refusal, Self::Answer> {
        match answer {
            branch_event::Body::Refusal(refusal) => Ok(refusal),
            other => Err(other),
        }
    }

    fn cluster_id(answer: &Self::Answer) -> Option<&[u8]> {
        match answer {
            branch_event::Body::Attached(attached) => Some(&attached.cluster_id),
            _ => None,
        }
    }

    fn proof_key(answer: &Self::Answer) -> Option<ProofKey> {
        match answer {
            branch_event::Body::Attached(attached) => ProofKey::from_wire(&attached.proof_key),
            _ => None,
        }
    }

    fn open(
        channel: Channel,
        outbound: Outbound<Self::Request>,
    ) -> BoxFuture<'static, Result<Streaming<Self::Event>, Status>> {
        Box::pin(
            outbound
                .send(|request| async move { BranchesClient::new(channel).session(request).await }),
        )
    }
}

/// The stream of one connection's requests, in send order.
pub struct Outbound<R> {
    requests: BoxStream<'static, R>,
    headers: Arc<Headers>,
}

/// The gRPC metadata of one stream: the request's headers and those of the response.
#[derive(Default)]
pub(super) struct Headers {
    pub(super) of_request: Vec<(&'static str, AsciiMetadataValue)>,
    pub(super) response_metadata: OnceLock<MetadataMap>,
}

impl Headers {
    pub(super) fn response_header(&self, name: &str) -> Option<&str> {
        self.response_metadata.get()?.get(name)?.to_str().ok()
    }
}

impl<R> Outbound<R> {
    pub(super) fn new(
        requests: impl Stream<Item = R> + Send + 'static,
        headers: Arc<Headers>,
    ) -> Self {
        Self {
            requests: requests.boxed(),
            headers,
        }
    }

    async fn send<E, F>(self, call: impl FnOnce(Request<Self>) -> F) -> Result<E, Status>
    where
        F: Future<Output = Result<Response<E>, Status>>,
    {
        let headers = Arc::clone(&self.headers);
        let mut request = Request::new(self);
        for (name, value) in headers.of_request.clone() {
            request.metadata_mut().insert(name, value);
        }
        let (response_metadata, events, _) = call(request).await?.into_parts();
        headers.response_metadata.get_or_init(|| response_metadata);
        Ok(events)
    }
}

impl<R> Stream for Outbound<R> {
    type Item = R;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<R>> {
        self.requests.poll_next_unpin(cx)
    }
}

impl<R> fmt::Debug for Outbound<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Outbound")
    }
}
