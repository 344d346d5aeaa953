//! The client's side for reqwest.

use http::Extensions;
use reqwest::{Request, Response, StatusCode};
use reqwest_middleware::{Middleware, Next};

use super::{headers, strict_outgoing::Rule};
use crate::context;

/// Sends the caller's transaction along with every request of a
/// `reqwest_middleware::ClientWithMiddleware`.
///
/// In reqwest an answer with an error status is `Ok`: call `error_for_status()`, or use
/// [`StrictOutgoingXidMiddleware`], which also sees it where that was forgotten.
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

/// What [`StrictOutgoingXidLayer`](super::StrictOutgoingXidLayer) is for other clients: does what
/// [`OutgoingXidMiddleware`] does, and makes the transaction roll back when a service answers with an
/// error status, whatever the calling function returns. Recommended.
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
/// A middleware that repeats failed requests comes after it, so that only the last answer counts.
#[derive(Clone, Debug, Default)]
pub struct StrictOutgoingXidMiddleware {
    rule: Rule,
}

impl StrictOutgoingXidMiddleware {
    /// Takes this status for an answer, not for a failure.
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
            call.answered(answer.status());
        }
        Ok(answer)
    }
}
