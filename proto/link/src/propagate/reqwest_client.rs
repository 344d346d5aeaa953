//! Middleware that propagates the transaction through reqwest clients.

use std::io;

use http::Extensions;
use reqwest::{Request, Response, StatusCode};
use reqwest_middleware::{Middleware, Next};

use super::{
    call::{Call, OnError},
    lost,
    strict_outgoing::Rule,
};

/// Propagates the current transaction with every request of a
/// `reqwest_middleware::ClientWithMiddleware`.
///
/// reqwest returns `Ok` for a response with an error status. Call `error_for_status()`, or use
/// [`StrictOutgoingXidMiddleware`], which catches the error even if you forget to. At
/// [safety level](crate::safety) 1, this one does too.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutgoingXidMiddleware;

#[async_trait::async_trait]
impl Middleware for OutgoingXidMiddleware {
    async fn handle(
        &self,
        request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        send(request, extensions, next, |_| OnError::Violation).await
    }
}

/// Like [`OutgoingXidMiddleware`], but an error status rolls the transaction back, regardless of
/// what the calling function returns. Recommended.
///
/// This is the reqwest equivalent of [`StrictOutgoingXidLayer`](super::StrictOutgoingXidLayer).
///
/// ```
/// use accede_link::propagate::StrictOutgoingXidMiddleware;
/// use reqwest::StatusCode;
/// use reqwest_middleware::ClientBuilder;
///
/// let http = ClientBuilder::new(reqwest::Client::new())
///     .with(StrictOutgoingXidMiddleware::default().allow(StatusCode::NOT_FOUND))
///     .build();
/// ```
///
/// Add any retry middleware before this one, so that this one sees each attempt. A failed attempt
/// may have written, and a hidden retry would then write twice.
#[derive(Clone, Debug, Default)]
pub struct StrictOutgoingXidMiddleware {
    rule: Rule,
}

impl StrictOutgoingXidMiddleware {
    /// Treats this status as a normal response instead of a failure.
    #[must_use]
    pub fn allow(self, status: StatusCode) -> Self {
        let rule = self.rule.allow(status);
        Self { rule }
    }
}

#[async_trait::async_trait]
impl Middleware for StrictOutgoingXidMiddleware {
    async fn handle(
        &self,
        request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        lost::warn_outside_any_scope(request.method(), request.url().path(), request.headers());
        send(request, extensions, next, |status| {
            self.rule.on_error(status)
        })
        .await
    }
}

async fn send(
    mut request: Request,
    extensions: &mut Extensions,
    next: Next<'_>,
    on_error: impl FnOnce(StatusCode) -> OnError,
) -> reqwest_middleware::Result<Response> {
    let (method, url) = (request.method().clone(), request.url().clone());
    let call = Call::begin(&method, url.path(), request.headers_mut());
    let call =
        call.map_err(|reason| reqwest_middleware::Error::middleware(io::Error::other(reason)))?;
    let answer = next.run(request, extensions).await;
    match (call, &answer) {
        (Some(call), Ok(answer)) => {
            if answer.url().path() != url.path() {
                call.note_redirect();
            }
            let status = answer.status();
            call.end_with_status(status, on_error(status), answer.headers());
        }
        (Some(call), Err(_)) => call.fail(),
        (None, _) => {}
    }
    answer
}
