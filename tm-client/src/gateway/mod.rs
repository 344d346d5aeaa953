//! A tower layer for API gateways that runs each mutating request in its own global transaction.

mod refusal;
mod request;

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use accede_link::{
    idempotency::{Caller, Protocol},
    propagate,
};
use bytes::Bytes;
use http::{Request, Response, header::CONNECTION, request::Parts};
use tonic::body::Body;
use tower_layer::Layer;
use tower_service::Service;

use crate::{Options, TransactionClient};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Begins a transaction for each request and adds its XID to the request's headers.
///
/// A successful response commits the transaction, and any other response rolls it back. The
/// response is buffered until the decision.
///
/// A request with an `Idempotency-Key` takes effect once, and its retries get the same response.
/// GET, HEAD, OPTIONS and TRACE requests pass through without a transaction. An XID sent by the
/// external caller is always removed.
#[derive(Clone)]
pub struct TransactionLayer {
    client: TransactionClient,
    options: Options,
    requires_key: bool,
    accepts_forgetting: bool,
    caller: Option<Arc<Caller>>,
}

impl TransactionLayer {
    /// Creates a layer that begins its transactions with `options`.
    #[must_use]
    pub fn new(client: TransactionClient, options: Options) -> Self {
        Self {
            client,
            options,
            requires_key: false,
            accepts_forgetting: false,
            caller: None,
        }
    }

    /// Refuses requests without an `Idempotency-Key`, except those that pass through without a
    /// transaction.
    #[must_use]
    pub fn require_key(self) -> Self {
        Self {
            requires_key: true,
            ..self
        }
    }

    /// Accepts that keys are kept only by the coordinator, which by default forgets them after 10
    /// minutes. Without this, the layer refuses a request that has a key.
    #[must_use]
    pub fn keys_without_database(self) -> Self {
        Self {
            accepts_forgetting: true,
            ..self
        }
    }

    /// Sets a function that identifies the caller, so that each caller has its own key space. By
    /// default all callers share one, and a retry gets the stored response only if its
    /// `Authorization` and `Cookie` headers match.
    #[must_use]
    pub fn caller(self, caller: impl Fn(&Parts) -> String + Send + Sync + 'static) -> Self {
        Self {
            caller: Some(Arc::new(caller)),
            ..self
        }
    }
}

impl fmt::Debug for TransactionLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionLayer")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl<S> Layer<S> for TransactionLayer {
    type Service = Transactional<S>;

    fn layer(&self, inner: S) -> Self::Service {
        Transactional {
            inner,
            layer: self.clone(),
        }
    }
}

/// A service wrapped by [`TransactionLayer`].
#[derive(Clone, Debug)]
pub struct Transactional<S> {
    inner: S,
    layer: TransactionLayer,
}

impl<S: tonic::server::NamedService> tonic::server::NamedService for Transactional<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, In, Out> Service<Request<In>> for Transactional<S>
where
    S: Service<Request<Body>, Response = Response<Out>, Future: Send, Error: Send>
        + Clone
        + Send
        + 'static,
    In: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    Out: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        // Use the instance that `poll_ready` was called on, and leave a clone in its place.
        let Self { mut inner, layer } = std::mem::replace(self, self.clone());
        let mut request = request.map(Body::new);
        propagate::remove(request.headers_mut());
        let protocol = Protocol::of(request.headers());
        Box::pin(async move {
            if request.method().is_safe() {
                return Ok(inner.call(request).await?.map(Body::new));
            }
            let answered = match layer.admit(request).await {
                Ok(request::Admitted::New(mut request, open)) => {
                    // A proxy drops the headers that `Connection` lists, and a caller could list
                    // the XID header.
                    request.headers_mut().remove(CONNECTION);
                    propagate::write(request.headers_mut(), Some(open.transaction.context()));
                    let called = open
                        .transaction
                        .scope(async { Ok(inner.call(request).await?.map(Body::new)) });
                    let response = called.await?;
                    open.conclude(response, protocol).await
                }
                Ok(request::Admitted::Repeat(response)) => Ok(response),
                Err(refusal) => Err(refusal),
            };
            Ok(answered.unwrap_or_else(|refusal| refusal.into_response(protocol)))
        })
    }
}
