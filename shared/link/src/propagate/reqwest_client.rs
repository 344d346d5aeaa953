//! Middleware that propagates the transaction through reqwest clients.

use std::io;

use http::Extensions;
use reqwest::{Request, Response, StatusCode};
use reqwest_middleware::{Middleware, Next};

use super::{call::Call, strict_outgoing::Rule};

/// Propagates the current transaction with every request of a
/// `reqwest_middleware::ClientWithMiddleware`. An error status rolls the transaction back, regardless
/// of what the calling function returns.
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
        mut request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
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
                call.end_with_status(status, self.rule.on_error(status), answer.headers());
            }
            (Some(call), Err(_)) => call.fail(),
            (None, _) => {}
        }
        answer
    }
}
