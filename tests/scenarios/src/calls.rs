//! Calls other services with the strict clients.

use accede_tm_client::propagate::StrictOutgoingXidMiddleware;
use anyhow::{Result, ensure};
use axum::http::Extensions;
use reqwest::{Request, Response, StatusCode, Url};
use reqwest_middleware::{ClientBuilder, ClientWithMiddleware, Middleware, Next};

use crate::{grpc, steps::Step};

pub(crate) struct Calls {
    strict: ClientWithMiddleware,
    retrying: ClientWithMiddleware,
}

impl Calls {
    pub(crate) fn new() -> Self {
        let strict = StrictOutgoingXidMiddleware::default().allow(StatusCode::NOT_FOUND);
        let builder = || ClientBuilder::new(reqwest::Client::new()).with(strict.clone());
        Self {
            strict: builder().build(),
            // This is the wrong order, in which the strict middleware sees only the last attempt.
            retrying: builder().with(RetryOnce).build(),
        }
    }

    /// The URL's scheme is `http` or `grpc`.
    pub(crate) async fn call(&self, url: &str, steps: &[Step]) -> Result<()> {
        match url.strip_prefix("grpc://") {
            Some(address) => grpc::call(address, steps).await,
            None => send(self.strict.post(url), steps).await,
        }
    }

    pub(crate) async fn put(&self, url: &str, steps: &[Step]) -> Result<()> {
        send(self.strict.put(url), steps).await
    }

    pub(crate) async fn get(&self, url: &str, steps: &[Step]) -> Result<()> {
        let url = Url::parse_with_params(url, [("steps", serde_json::to_string(steps)?)])?;
        check(self.strict.get(url).send().await?).await
    }

    pub(crate) async fn call_with_hidden_retry(&self, url: &str, steps: &[Step]) -> Result<()> {
        send(self.retrying.post(url), steps).await
    }
}

async fn send(request: reqwest_middleware::RequestBuilder, steps: &[Step]) -> Result<()> {
    check(request.json(steps).send().await?).await
}

async fn check(response: Response) -> Result<()> {
    let (status, text) = (response.status(), response.text().await?);
    let is_accepted = status.is_success() || status == StatusCode::NOT_FOUND;
    ensure!(is_accepted, "status {status}: {text}");
    Ok(())
}

/// Repeats a request after a 5xx or a 408, as reqwest-retry does.
struct RetryOnce;

#[tonic::async_trait]
impl Middleware for RetryOnce {
    async fn handle(
        &self,
        request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        let again = request.try_clone();
        let response = next.clone().run(request, extensions).await?;
        let status = response.status();
        match again.filter(|_| status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT) {
            Some(again) => next.run(again, extensions).await,
            None => Ok(response),
        }
    }
}
