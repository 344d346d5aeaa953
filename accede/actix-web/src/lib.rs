//! Middleware that runs each actix-web request in the global transaction that its headers name.
//!
//! ```
//! use accede_actix_web::IncomingXid;
//! use actix_web::{App, web};
//!
//! # async fn book() -> &'static str { "" }
//! let app = App::new()
//!     .wrap(IncomingXid::strict())
//!     .route("/book", web::post().to(book));
//! ```
//!
//! It behaves like the tower layers in [`accede_link::propagate`]. The transaction does not reach
//! `web::block` or `rt::spawn`; wrap a spawned future in [`carry`](accede_link::context::carry).

use std::{
    future::{Ready, poll_fn, ready},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
};

use accede_link::{
    context::{TransactionContext, sync_scope},
    propagate::{
        Admitted, CALL_HEADER, CONTEXT_HEADER, DEADLINE_HEADER, Doubt, Ending, PROOF_HEADER,
        Refusal, WRITTEN_HEADER, WithoutXid, XID_HEADER, XID_HEADER_SEATA,
    },
};
use actix_web::{
    Error, HttpResponse,
    body::{BodySize, BoxBody, MessageBody},
    dev::{Service, ServiceRequest, ServiceResponse, Transform, forward_ready},
    http::{
        StatusCode,
        header::{CONTENT_TYPE, ContentType, HeaderMap, HeaderName, HeaderValue},
    },
    web::Bytes,
};
use futures_util::future::{LocalBoxFuture, OptionFuture};

/// The middleware, for `App::wrap`, `Scope::wrap` or `Resource::wrap`.
///
/// A request with invalid transaction headers gets HTTP 400. If a call made by the handler has
/// [doomed](accede_link::context::doom) the transaction, a successful response is replaced with HTTP 424,
/// which keeps the handler's body.
#[derive(Clone, Copy, Debug, Default)]
pub struct IncomingXid {
    without_xid: WithoutXid,
}

impl IncomingXid {
    /// Runs a request without the headers as ordinary work.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Refuses a request without a transaction with HTTP 400, unless its method is GET, HEAD, OPTIONS or
    /// TRACE. Recommended for services whose writes must be transactional.
    #[must_use]
    pub fn strict() -> Self {
        let without_xid = WithoutXid::Refuse;
        Self { without_xid }
    }

    /// Runs a request without the headers inside [`local`](accede_link::context::local), so that it
    /// can write even to a pool that was told to require a transaction.
    #[must_use]
    pub fn local() -> Self {
        let without_xid = WithoutXid::Local;
        Self { without_xid }
    }
}

impl<S, B> Transform<S, ServiceRequest> for IncomingXid
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error, Future: 'static>
        + 'static,
    B: MessageBody + 'static,
{
    type Response = ServiceResponse;
    type Error = Error;
    type Transform = IncomingXidService<S>;
    type InitError = ();
    type Future = Ready<Result<Self::Transform, ()>>;

    fn new_transform(&self, inner: S) -> Self::Future {
        let without_xid = self.without_xid;
        let inner = Arc::new(inner);
        ready(Ok(IncomingXidService { inner, without_xid }))
    }
}

/// A service that [`IncomingXid`] has wrapped.
#[derive(Debug)]
pub struct IncomingXidService<S> {
    // Not an `Rc`, so that this is `Send` and `Sync` if the inner service is both.
    inner: Arc<S>,
    without_xid: WithoutXid,
}

impl<S, B> Service<ServiceRequest> for IncomingXidService<S>
where
    S: Service<ServiceRequest, Response = ServiceResponse<B>, Error = Error, Future: 'static>
        + 'static,
    B: MessageBody + 'static,
{
    type Response = ServiceResponse;
    type Error = Error;
    type Future = LocalBoxFuture<'static, Result<ServiceResponse, Error>>;

    forward_ready!(inner);

    fn call(&self, mut request: ServiceRequest) -> Self::Future {
        let (inner, without_xid) = (Arc::clone(&self.inner), self.without_xid);
        Box::pin(async move {
            let mut admitted = match admit(&request, without_xid).await {
                Ok(admitted) => admitted,
                Err(refusal) => return Ok(request.into_response(refuse(&refusal))),
            };
            if let Some(Ok(id)) = admitted.onward_call_id().map(HeaderValue::try_from) {
                let name = HeaderName::from_static(CALL_HEADER);
                request.headers_mut().insert(name, id);
            }
            let may_run = OptionFuture::from(admitted.permission()).await != Some(false);
            let response = if may_run {
                let handler = admitted.call(|| inner.call(request));
                serve(&mut admitted, handler).await?.map_into_boxed_body()
            } else {
                request.into_response(HttpResponse::Ok())
            };
            let verdict = admitted.conclude(Ending::of_status(response.status().as_u16()));
            let mut response =
                response.map_body(|_, body| ScopedBody(body, admitted.context).boxed());
            if let Some(refusal) = &verdict.refusal {
                let (request, success) = response.into_parts();
                response = ServiceResponse::new(request, replace(success, refusal));
            }
            if verdict.is_final {
                *response.response_mut().status_mut() = StatusCode::FAILED_DEPENDENCY;
            }
            for (name, value) in verdict.headers {
                if let Ok(value) = HeaderValue::try_from(value) {
                    let name = HeaderName::from_static(name);
                    response.headers_mut().insert(name, value);
                }
            }
            Ok(response)
        })
    }
}

/// Awaits the handler's response, and the permission of a GET that has written.
async fn serve<B>(
    admitted: &mut Admitted,
    handler: impl Future<Output = Result<ServiceResponse<B>, Error>>,
) -> Result<ServiceResponse<B>, Error> {
    let (mut handler, mut asking) = (pin!(handler), None);
    let response = poll_fn(|cx| {
        let response = handler.as_mut().poll(cx);
        if let Poll::Ready(Ok(response)) = &response {
            admitted.note_passed_on(&convert(response.headers(), &[CALL_HEADER, WRITTEN_HEADER]));
        }
        asking = asking.take().or_else(|| admitted.deferred_permission());
        asking.take_if(|asking| asking.as_mut().poll(cx).is_ready());
        response
    })
    .await?;
    OptionFuture::from(asking).await;
    Ok(response)
}

/// Reads the request's transaction. The method and headers are converted first, because actix-web
/// has its own versions of the HTTP types.
async fn admit(request: &ServiceRequest, without_xid: WithoutXid) -> Result<Admitted, Refusal> {
    let names = [
        XID_HEADER,
        XID_HEADER_SEATA,
        PROOF_HEADER,
        DEADLINE_HEADER,
        CONTEXT_HEADER,
        CALL_HEADER,
    ];
    let headers = convert(request.headers(), &names);
    if let Some(doubt) = Doubt::about(&headers) {
        doubt.settle().await?;
    }
    let method = request
        .method()
        .as_str()
        .parse()
        .unwrap_or(http::Method::POST);
    Admitted::read((&method, request.path()), &headers, without_xid)
}

fn convert(given: &HeaderMap, names: &[&'static str]) -> http::HeaderMap {
    let mut headers = http::HeaderMap::new();
    for &name in names {
        let values = given.get_all(name);
        for value in values.flat_map(|value| http::HeaderValue::from_bytes(value.as_bytes())) {
            headers.append(name, value);
        }
    }
    headers
}

fn refuse(refusal: &Refusal) -> HttpResponse {
    let status = StatusCode::from_u16(refusal.status()).unwrap_or(StatusCode::BAD_REQUEST);
    HttpResponse::build(status)
        .content_type(ContentType::plaintext())
        .body(refusal.to_string())
}

/// Like [`refuse`], but keeps the handler's body, which may tell the caller why.
fn replace(success: HttpResponse, refusal: &Refusal) -> HttpResponse {
    let content_type = success.headers().get(CONTENT_TYPE);
    let can_keep = content_type.is_none_or(|kind| Refusal::can_keep(kind.as_bytes()));
    if !can_keep || success.body().size().is_eof() {
        return refuse(refusal);
    }
    let mut response = HttpResponse::build(StatusCode::FAILED_DEPENDENCY);
    for name in Refusal::BODY_HEADERS {
        for value in success.headers().get_all(name) {
            response.append_header((name, value.clone()));
        }
    }
    response.body(success.into_body())
}

/// A response body that is polled in the request's transaction, because a streaming body is
/// produced after the handler returns.
struct ScopedBody(BoxBody, Option<TransactionContext>);

impl MessageBody for ScopedBody {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.0.size()
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        sync_scope(self.1, || Pin::new(&mut self.0).poll_next(cx))
    }

    fn try_into_bytes(self) -> Result<Bytes, Self> {
        self.0.try_into_bytes().map_err(|body| Self(body, self.1))
    }
}

#[cfg(test)]
mod tests;
