//! The client's side.

use std::task::{Context, Poll};

use http::Request;
use tower_layer::Layer;
use tower_service::Service;

use super::{
    headers,
    lost::{self, Origin},
};
use crate::context;

/// Sends the caller's transaction along with every request.
///
/// The context is read where the service is called. Put this layer outermost: a
/// buffer outside of it would call it from a task of its own, which works for no
/// transaction.
///
/// A client that was cloned inside a transaction, and calls in another task that works for none
/// while the transaction goes on, logs a warning, once for each path: `tokio::spawn` has lost it.
/// [`StrictOutgoingXidLayer`](super::StrictOutgoingXidLayer) sees more, and looks at answers.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutgoingXidLayer;

impl<S> Layer<S> for OutgoingXidLayer {
    type Service = OutgoingXid<S>;

    fn layer(&self, inner: S) -> Self::Service {
        OutgoingXid::new(inner)
    }
}

/// A client that sends the caller's transaction along; made by [`OutgoingXidLayer`].
#[derive(Debug)]
pub struct OutgoingXid<S> {
    inner: S,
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
}

impl<S: Clone> Clone for OutgoingXid<S> {
    fn clone(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            origin: Origin::of_clone(self.origin),
        }
    }
}

/// A copy of such a client does not know where it was made; clients that hold a connection are none.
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
        if let Some(xid) = self.origin.and_then(Origin::lost) {
            lost::warn(request.method(), request.uri().path(), Some(xid));
        }
        headers::write(request.headers_mut(), context::current());
        self.inner.call(request)
    }
}
