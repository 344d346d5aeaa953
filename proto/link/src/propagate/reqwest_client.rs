//! Middleware that propagates the transaction through reqwest clients.

use http::Extensions;
use reqwest::{Request, Response, StatusCode};
use reqwest_middleware::{Middleware, Next};

use super::{headers, strict_outgoing::Rule};
use crate::context;

/// Propagates the current transaction with every request of a
/// `reqwest_middleware::ClientWithMiddleware`.
///
/// reqwest returns `Ok` for a response with an error status. Call `error_for_status()`, or use
/// [`StrictOutgoingXidMiddleware`], which catches the error even if you forget to.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutgoingXidMiddleware;

#[async_trait::async_trait]
impl Middleware for OutgoingXidMiddleware {
    async fn handle(
        &self,
        mut request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        headers::write(request.headers_mut(), context::current());
        next.run(request, extensions).await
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
/// Add any retry middleware after this one, so that only the final response counts.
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
        let path = request.url().path();
        let call = self.rule.call(request.method(), path, request.headers());
        let answer = OutgoingXidMiddleware
            .handle(request, extensions, next)
            .await?;
        if let Some(call) = call {
            call.check_response(answer.status(), answer.headers());
        }
        Ok(answer)
    }
}
