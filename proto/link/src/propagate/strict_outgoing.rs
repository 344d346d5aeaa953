//! Client middleware that rolls the transaction back when a response has an error status.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use accede_proto::Xid;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use pin_project_lite::pin_project;
use tower_layer::Layer;
use tower_service::Service;

use super::{OutgoingXid, ROLLBACK_ONLY_HEADER, lost, refusal::needs_transaction};
use crate::context::{doom_transaction, in_scope};

/// Like [`OutgoingXidLayer`](super::OutgoingXidLayer), but a 4xx or 5xx response rolls the
/// transaction back, regardless of what the calling function returns.
///
/// The commit then fails with a reason that names the call. Use this layer for HTTP clients, which
/// return `Ok` even if the service refused the request. A failed gRPC call already returns an
/// `Err`. Wrap a call that is allowed to fail in [`suspend`](crate::context::suspend), and
/// [allow](Self::allow) any status that you expect.
///
/// The layer also logs a warning, once per path, for mutating requests from tasks that lost their
/// transaction or never had one.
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
            inner: OutgoingXid::new(inner),
            rule: self.rule.clone(),
        }
    }
}

/// A client that checks the status of each response. Created by [`StrictOutgoingXidLayer`].
#[derive(Clone, Debug)]
pub struct StrictOutgoingXid<S> {
    inner: OutgoingXid<S>,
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
        let path = request.uri().path();
        let call = self.rule.call(request.method(), path, request.headers());
        StrictOutgoingFuture {
            answer: self.inner.call(request),
            call,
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
        if let (Some(call), Ok(answer)) = (this.call.take(), &answer) {
            call.check_response(answer.status(), answer.headers());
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

    /// Records an outgoing request. Returns `None` if no transaction depends on its response.
    pub(super) fn call(&self, method: &Method, path: &str, headers: &HeaderMap) -> Option<Call> {
        let scope = in_scope();
        if scope.is_none() && needs_transaction(method, headers) {
            lost::warn(method, path, None);
        }
        let context = scope.flatten().filter(|context| !context.is_step())?;
        Some(Call {
            xid: context.xid(),
            method: method.clone(),
            path: path.to_owned(),
            rule: self.clone(),
        })
    }
}

/// A request that was made inside a transaction.
#[derive(Debug)]
pub(super) struct Call {
    xid: Xid,
    method: Method,
    path: String,
    rule: Rule,
}

impl Call {
    pub(super) fn check_response(self, status: StatusCode, headers: &HeaderMap) {
        let failed = status.is_client_error() || status.is_server_error();
        let is_allowed =
            self.rule.allowed.contains(&status) && !headers.contains_key(ROLLBACK_ONLY_HEADER);
        if failed && !is_allowed {
            let Self { method, path, .. } = self;
            let reason = format_args!("{method} {path} returned {status}");
            doom_transaction(self.xid, reason);
        }
    }
}
