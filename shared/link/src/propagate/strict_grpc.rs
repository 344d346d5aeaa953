//! Client middleware that rolls the transaction back when a gRPC call fails.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use tonic::{Code, Status, body::Body};
use tower_layer::Layer;
use tower_service::Service;

use super::{
    call::{Call, OnError},
    headers,
    refusal::is_grpc,
};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Wraps a tonic channel. It propagates the current transaction, and a call that fails rolls the
/// transaction back, regardless of what the calling function returns.
///
/// ```
/// use accede_link::propagate::StrictGrpcXid;
/// # use accede_proto::v1::transactions_client::TransactionsClient as StockClient;
///
/// # fn example(channel: tonic::transport::Channel) {
/// let stock = StockClient::new(StrictGrpcXid::new(channel).allow(tonic::Code::NotFound));
/// # }
/// ```
///
/// Read a streaming response to its end, because its status comes last.
#[derive(Clone, Debug)]
pub struct StrictGrpcXid<S> {
    inner: S,
    allowed: Arc<[Code]>,
}

/// Another name for [`StrictGrpcXid`], which judges a request that is not gRPC by its HTTP status.
pub type OutgoingXid<S> = StrictGrpcXid<S>;

/// Wraps a client in [`StrictGrpcXid`]. Make it the outermost layer: a buffer around it would call it
/// from a separate task, which has no transaction.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutgoingXidLayer;

impl<S> Layer<S> for OutgoingXidLayer {
    type Service = StrictGrpcXid<S>;

    fn layer(&self, inner: S) -> Self::Service {
        StrictGrpcXid::new(inner)
    }
}

impl<S> StrictGrpcXid<S> {
    /// Wraps one channel.
    pub fn new(inner: S) -> Self {
        let allowed = Arc::default();
        Self { inner, allowed }
    }

    /// Treats this status as a normal response instead of a failure.
    #[must_use]
    pub fn allow(self, code: Code) -> Self {
        let allowed = self.allowed.iter().copied().chain([code]).collect();
        Self { allowed, ..self }
    }
}

impl<S, In, Out> Service<Request<In>> for StrictGrpcXid<S>
where
    S: Service<Request<In>, Response = Response<Out>, Future: Send + 'static>,
    Out: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        let (mut head, body) = request.into_parts();
        let is_grpc = is_grpc(&head.headers);
        let mut call = match Call::begin(&head.method, head.uri.path(), &mut head.headers) {
            Ok(call) => call,
            Err(reason) => return Box::pin(async { Ok(Status::aborted(reason).into_http()) }),
        };
        let response = self.inner.call(Request::from_parts(head, body));
        let allowed = Arc::clone(&self.allowed);
        Box::pin(async move {
            let response = response
                .await
                .inspect_err(|_| call.take().map_or((), Call::fail))?;
            if let Some(call) = call.take_if(|_| !is_grpc) {
                call.end_with_status(response.status(), OnError::Doom, response.headers());
            }
            if call.is_none() {
                return Ok(response.map(Body::new));
            }
            let (head, body) = response.into_parts();
            let mut body = Judged {
                body: Body::new(body),
                call,
                allowed,
                marks: head.headers.clone(),
            };
            // A response without a body has its status in the headers.
            if head.headers.contains_key(Status::GRPC_STATUS) || !head.status.is_success() {
                body.end_call();
            }
            Ok(Response::from_parts(head, Body::new(body)))
        })
    }
}

/// A response body that ends its call when the trailers arrive.
struct Judged {
    body: Body,
    call: Option<Call>,
    allowed: Arc<[Code]>,
    /// The headers, and then also the trailers.
    marks: HeaderMap,
}

impl Judged {
    fn end_call(&mut self) {
        let Some(call) = self.call.take() else { return };
        let code = headers::grpc_code(&self.marks).unwrap_or(Code::Unknown);
        let on_error = if self.allowed.contains(&code) {
            OnError::Allow
        } else {
            OnError::Doom
        };
        let error = (code != Code::Ok).then(|| (format!("{code:?}"), on_error));
        call.end(error, &self.marks);
    }
}

impl http_body::Body for Judged {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.marks.extend(trailers.clone());
                    self.end_call();
                }
            }
            Some(Err(_)) | None => self.end_call(),
        }
        Poll::Ready(frame)
    }
}
