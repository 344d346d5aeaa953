//! Client middleware that adds the transaction headers to each request.

use std::{
    sync::Once,
    task::{Context, Poll},
};

use http::Request;
use tower_layer::Layer;
use tower_service::Service;

use super::{
    call,
    lost::{self, Origin},
    refusal::needs_transaction,
};
use crate::{context::part::Written, safety};

/// Propagates the current transaction with every request.
///
/// The layer reads the context from the task that calls the service. Make it the outermost layer: a
/// buffer around it would call it from a separate task, which has no transaction.
///
/// If a client is cloned inside a transaction and then used in a task without one while that
/// transaction is still open, `tokio::spawn` has lost the context. The client then logs a warning,
/// once per path. [`StrictOutgoingXidLayer`](super::StrictOutgoingXidLayer) detects more such cases
/// and also checks responses, as [`StrictGrpcXid`](super::StrictGrpcXid) does for tonic. This layer
/// cannot see responses, even at [safety level](crate::safety) 1.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutgoingXidLayer;

impl<S> Layer<S> for OutgoingXidLayer {
    type Service = OutgoingXid<S>;

    fn layer(&self, inner: S) -> Self::Service {
        OutgoingXid::new(inner)
    }
}

/// A client that propagates the current transaction. Created by [`OutgoingXidLayer`].
#[derive(Debug)]
pub struct OutgoingXid<S> {
    pub(super) inner: S,
    origin: Option<Origin>,
}

impl<S> OutgoingXid<S> {
    /// Wraps one client, for example a `tonic::transport::Channel`.
    pub fn new(inner: S) -> Self {
        Self {
            inner,
            origin: None,
        }
    }

    pub(super) fn warn_if_lost<B>(&self, request: &Request<B>) {
        if let Some(xid) = self.origin.and_then(Origin::lost) {
            lost::warn(request.method(), request.uri().path(), Some(xid));
        }
    }
}

impl<S: Clone> Clone for OutgoingXid<S> {
    fn clone(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            origin: Origin::of_clone(self.origin),
        }
    }
}

/// Unlike a clone, a copy does not record the current transaction, so it cannot warn when a spawned
/// task loses that transaction. Clients that hold a connection are not `Copy`.
impl<S: Copy> Copy for OutgoingXid<S> {}

impl<S, B> Service<Request<B>> for OutgoingXid<S>
where
    S: Service<Request<B>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        self.warn_if_lost(&request);
        let method = request.method().clone();
        if let Some(context) = call::add_headers(&method, request.headers_mut())
            && needs_transaction(&method, request.headers())
        {
            context.note_written(Written::Maybe);
            warn_that_responses_are_unchecked();
        }
        self.inner.call(request)
    }
}

fn warn_that_responses_are_unchecked() {
    static WARNED: Once = Once::new();
    if safety::is_on() {
        WARNED.call_once(|| {
            tracing::warn!(
                "OutgoingXid cannot see responses, so the safety level does not cover its calls; \
                 use StrictGrpcXid for gRPC, and StrictOutgoingXidLayer for HTTP"
            );
        });
    }
}
