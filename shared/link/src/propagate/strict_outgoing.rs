//! Client middleware that rolls the transaction back when a response has an error status.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use http::{Request, Response, StatusCode};
use pin_project_lite::pin_project;
use tower_layer::Layer;
use tower_service::Service;

use super::call::{Call, OnError};

/// Propagates the current transaction with every request. A 4xx or 5xx response rolls the transaction
/// back, regardless of what the calling function returns.
///
/// The commit then fails with a reason that names the call. Use this layer for HTTP clients, which
/// return `Ok` even if the service refused the request, and [`StrictGrpcXid`](super::StrictGrpcXid)
/// for gRPC. Wrap a call that is allowed to fail in [`suspend`](crate::context::suspend), and
/// [allow](Self::allow) any status that you expect.
///
/// Make it the outermost layer: a buffer around it would call it from a separate task, which has no
/// transaction.
///
/// ```
/// use accede_link::propagate::StrictOutgoingXidLayer;
/// use http::StatusCode;
/// use tower::ServiceBuilder;
///
/// # let any_http_client = tower::service_fn(|_: http::Request<()>| async {
/// #     Ok::<_, std::convert::Infallible>(http::Response::new(()))
/// # });
/// let client = ServiceBuilder::new()
///     .layer(StrictOutgoingXidLayer::default().allow(StatusCode::NOT_FOUND))
///     .service(any_http_client);
/// ```
#[derive(Clone, Debug, Default)]
pub struct StrictOutgoingXidLayer {
    rule: Rule,
}

impl StrictOutgoingXidLayer {
    /// Treats this status as a normal response instead of a failure.
    #[must_use]
    pub fn allow(self, status: StatusCode) -> Self {
        let rule = self.rule.allow(status);
        Self { rule }
    }
}

impl<S> Layer<S> for StrictOutgoingXidLayer {
    type Service = StrictOutgoingXid<S>;

    fn layer(&self, inner: S) -> Self::Service {
        StrictOutgoingXid {
            inner,
            rule: self.rule.clone(),
        }
    }
}

/// A client that checks the status of each response. Created by [`StrictOutgoingXidLayer`].
#[derive(Clone, Debug)]
pub struct StrictOutgoingXid<S> {
    inner: S,
    rule: Rule,
}

impl<S, ReqBody, ResBody> Service<Request<ReqBody>> for StrictOutgoingXid<S>
where
    S: Service<Request<ReqBody>, Response = Response<ResBody>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = StrictOutgoingFuture<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<ReqBody>) -> Self::Future {
        let (mut head, body) = request.into_parts();
        // This layer has no error of its own for a late call. The call keeps its XID, so that it
        // cannot outlast a rollback.
        let call = Call::begin(&head.method, head.uri.path(), &mut head.headers);
        let call = call
            .inspect_err(|reason| tracing::warn!(reason))
            .unwrap_or_default();
        StrictOutgoingFuture {
            answer: self.inner.call(Request::from_parts(head, body)),
            call,
            rule: self.rule.clone(),
        }
    }
}

pin_project! {
    /// The future of [`StrictOutgoingXid`].
    #[derive(Debug)]
    pub struct StrictOutgoingFuture<F> {
        #[pin]
        answer: F,
        call: Option<Call>,
        rule: Rule,
    }
}

impl<F, B, E> Future for StrictOutgoingFuture<F>
where
    F: Future<Output = Result<Response<B>, E>>,
{
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let answer = ready!(this.answer.poll(cx));
        match (this.call.take(), &answer) {
            (Some(call), Ok(answer)) => {
                let status = answer.status();
                call.end_with_status(status, this.rule.on_error(status), answer.headers());
            }
            (Some(call), Err(_)) => call.fail(),
            (None, _) => {}
        }
        Poll::Ready(answer)
    }
}

/// Decides which response statuses count as failures.
#[derive(Clone, Debug, Default)]
pub(super) struct Rule {
    allowed: Arc<[StatusCode]>,
}

impl Rule {
    pub(super) fn allow(&self, status: StatusCode) -> Self {
        let allowed = self.allowed.iter().copied().chain([status]).collect();
        Self { allowed }
    }

    pub(super) fn on_error(&self, status: StatusCode) -> OnError {
        if self.allowed.contains(&status) {
            OnError::Allow
        } else {
            OnError::Doom
        }
    }
}
