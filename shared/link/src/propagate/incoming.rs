//! Server middleware that runs each request in its caller's transaction.

use std::{
    future::Future,
    mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use http::{HeaderValue, Request, Response, StatusCode};
use parking_lot::Mutex;
use pin_project_lite::pin_project;
use tonic::{Code, Status, server::NamedService};
use tower_layer::Layer;
use tower_service::Service;

use super::{
    Admitted, CALL_HEADER, Doubt, Ending, IncomingBody, InvalidHeader, Permission, WithoutXid,
    headers,
    refusal::{Refusal, is_grpc},
};
use crate::context::Scoped;

/// Runs each request in the transaction that its headers name.
///
/// Add it to a tonic `Server`, a single tonic service or an axum `Router`. A request without the
/// headers runs outside any transaction, and [`StrictIncomingXidLayer`] refuses it. A request with
/// invalid headers, or with an XID but not its proof, is always refused.
///
/// If a call made by the handler has [doomed](crate::context::doom) the transaction, a successful
/// response is replaced with an error: gRPC `ABORTED`, or HTTP 424, which keeps the handler's body
/// if that has a content type.
///
/// A call takes effect only once. For that, the layer asks the coordinator before it polls the
/// handler, or in a GET once that has written. It asks through any client or agent of the process, or
/// else at `ACCEDE_COORDINATOR`.
///
/// A request that has written and then fails rolls its transaction back. So does one that may write,
/// but is redirected with 301, 302 or 303 before it has. A request without a
/// transaction runs as behind [`LocalIncomingXidLayer`], except on a pool that was told to require a
/// transaction.
#[derive(Clone, Copy, Debug, Default)]
pub struct IncomingXidLayer;

impl<S> Layer<S> for IncomingXidLayer {
    type Service = IncomingXid<S>;

    fn layer(&self, inner: S) -> Self::Service {
        IncomingXid::new(inner)
    }
}

/// Like [`IncomingXidLayer`], but runs a request without a transaction inside
/// [`local`](crate::context::local). So a login can write although the pool requires a transaction.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalIncomingXidLayer;

impl<S> Layer<S> for LocalIncomingXidLayer {
    type Service = IncomingXid<S>;

    fn layer(&self, inner: S) -> Self::Service {
        IncomingXid {
            inner,
            without_xid: WithoutXid::Local,
        }
    }
}

/// Like [`IncomingXidLayer`], but refuses requests without a transaction. Recommended for services
/// whose writes must be transactional.
///
/// The refusal is gRPC `FAILED_PRECONDITION` or HTTP 400, and its message lists the usual causes.
/// Plain HTTP GET, HEAD, OPTIONS and TRACE requests pass without a transaction, so one router can
/// serve both reads and writes.
///
/// You can add the layer to an axum `Router`, a single route or a single tonic service. An axum
/// layer covers only the routes that were added before it, so add it last:
///
/// ```
/// use accede_link::propagate::StrictIncomingXidLayer;
/// use axum::{Router, routing::{get, post}};
///
/// # async fn rooms() {}
/// # async fn book() {}
/// let app: Router = Router::new()
///     .route("/rooms", get(rooms)) // also works outside a transaction
///     .route("/book", post(book))
///     .layer(StrictIncomingXidLayer);
/// ```
///
/// On a tonic `Server`, it would also refuse health checks. Wrap the individual service instead:
/// `.add_service(IncomingXid::strict(StockServer::new(stock)))`.
///
/// The coordinator calls saga steps without a transaction, so add their routes after the layer.
#[derive(Clone, Copy, Debug, Default)]
pub struct StrictIncomingXidLayer;

impl<S> Layer<S> for StrictIncomingXidLayer {
    type Service = IncomingXid<S>;

    fn layer(&self, inner: S) -> Self::Service {
        IncomingXid::strict(inner)
    }
}

/// A service that runs each request in its transaction. Created by [`IncomingXidLayer`] and
/// [`StrictIncomingXidLayer`].
#[derive(Clone, Copy, Debug)]
pub struct IncomingXid<S> {
    inner: S,
    without_xid: WithoutXid,
}

impl<S> IncomingXid<S> {
    /// Wraps one service.
    pub fn new(inner: S) -> Self {
        Self {
            inner,
            without_xid: WithoutXid::Outside,
        }
    }

    /// Wraps one service, such as a tonic service, as [`StrictIncomingXidLayer`] does.
    pub fn strict(inner: S) -> Self {
        Self {
            inner,
            without_xid: WithoutXid::Refuse,
        }
    }
}

impl<S: NamedService> NamedService for IncomingXid<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, ReqBody, ResBody> Service<Request<ReqBody>> for IncomingXid<S>
where
    S: Service<Request<ReqBody>, Response = Response<ResBody>> + Clone,
{
    type Response = Response<IncomingBody<ResBody>>;
    type Error = S::Error;
    type Future = IncomingFuture<S, ReqBody>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<ReqBody>) -> Self::Future {
        let grpc = is_grpc(request.headers());
        let state = match Doubt::about(request.headers()) {
            // The inner service must not even be called yet, because one that passes requests on
            // may send this one without being polled.
            Some(doubt) => {
                let spare = self.clone();
                let ready = mem::replace(self, spare);
                State::Doubt {
                    check: Mutex::new(doubt.settle().boxed()),
                    waiting: Mutex::new(Some(Box::new((ready, request)))),
                }
            }
            None => self.admit(request),
        };
        IncomingFuture { state, grpc }
    }
}

impl<S> IncomingXid<S> {
    fn admit<B>(&mut self, mut request: Request<B>) -> State<S, B, S::Future, S::Response>
    where
        S: Service<Request<B>>,
    {
        let line = (request.method(), request.uri().path());
        match Admitted::read(line, request.headers(), self.without_xid) {
            Ok(admitted) => {
                if let Some(Ok(id)) = admitted.onward_call_id().map(HeaderValue::try_from) {
                    request.headers_mut().insert(CALL_HEADER, id);
                }
                State::Run {
                    permission: admitted.permission().map(Mutex::new),
                    future: admitted.call(|| self.inner.call(request)),
                    admitted,
                    deferred: None,
                    response: Mutex::new(None),
                }
            }
            Err(refusal) => State::Refuse { refusal },
        }
    }
}

pin_project! {
    /// The future of [`IncomingXid`].
    pub struct IncomingFuture<S, B>
    where
        S: Service<Request<B>>,
    {
        #[pin]
        state: State<S, B, S::Future, S::Response>,
        grpc: bool,
    }
}

/// A request, and the service that is ready for it.
type Waiting<S, B> = Box<(IncomingXid<S>, Request<B>)>;

pin_project! {
    // The locks are never taken. They keep the future `Sync`.
    #[project = StateProject]
    enum State<S, B, F, R> {
        Doubt {
            check: Mutex<BoxFuture<'static, Result<(), InvalidHeader>>>,
            waiting: Mutex<Option<Waiting<S, B>>>,
        },
        Run {
            permission: Option<Mutex<Permission>>,
            #[pin]
            future: Scoped<F>,
            admitted: Admitted,
            deferred: Option<Mutex<Permission>>,
            // The handler's response, while it waits for the deferred permission.
            response: Mutex<Option<Box<R>>>,
        },
        Refuse { refusal: Refusal },
    }
}

impl<S, ReqBody, ResBody> Future for IncomingFuture<S, ReqBody>
where
    S: Service<Request<ReqBody>, Response = Response<ResBody>>,
{
    type Output = Result<Response<IncomingBody<ResBody>>, S::Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.as_mut().project();
        let grpc = *this.grpc;
        let (permission, future, admitted, deferred, held) = match this.state.as_mut().project() {
            StateProject::Doubt { check, waiting } => {
                let checked = ready!(check.get_mut().as_mut().poll(cx));
                let waiting = waiting.get_mut().take();
                let (mut service, request) = *waiting.expect("the state changes after the check");
                this.state.set(match checked {
                    Ok(()) => service.admit(request),
                    Err(invalid) => State::Refuse {
                        refusal: invalid.into(),
                    },
                });
                return self.poll(cx);
            }
            StateProject::Run {
                permission,
                future,
                admitted,
                deferred,
                response,
            } => (permission, future, admitted, deferred, response.get_mut()),
            StateProject::Refuse { refusal } => return Poll::Ready(Ok(refusal.to_response(grpc))),
        };
        let may_run = match permission {
            Some(asking) => ready!(asking.get_mut().as_mut().poll(cx)),
            None => true,
        };
        *permission = None;
        let response = if may_run {
            let mut response = held.take().map(|response| *response);
            if response.is_none()
                && let Poll::Ready(result) = future.poll(cx)
            {
                admitted.note_passed_on(response.insert(result?).headers());
            }
            if let Some(permission) = admitted.deferred_permission() {
                *deferred = Some(Mutex::new(permission));
            }
            deferred.take_if(|asking| asking.get_mut().as_mut().poll(cx).is_ready());
            let Some(response) = response.take_if(|_| deferred.is_none()) else {
                *held = response.map(Box::new);
                return Poll::Pending;
            };
            response.map(|body| IncomingBody::handler(body, admitted.context))
        } else {
            Response::default()
        };
        let code = headers::grpc_code(response.headers()).filter(|_| grpc);
        let verdict = admitted.conclude(Ending::of_response(response.status(), code));
        let mut response = match &verdict.refusal {
            Some(refusal) => refusal.replace(response, grpc),
            None => response,
        };
        if verdict.is_final && code.is_some() {
            let (headers, aborted) = (response.headers_mut(), i32::from(Code::Aborted));
            headers.insert(Status::GRPC_STATUS, aborted.into());
            // The details repeat the code, and clients refuse a mismatch.
            headers.remove(Status::GRPC_STATUS_DETAILS);
        } else if verdict.is_final {
            *response.status_mut() = StatusCode::FAILED_DEPENDENCY;
        }
        for (name, value) in verdict.headers {
            if let Ok(value) = HeaderValue::try_from(value) {
                response.headers_mut().insert(name, value);
            }
        }
        Poll::Ready(Ok(response))
    }
}
