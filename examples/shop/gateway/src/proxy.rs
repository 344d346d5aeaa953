//! Passes a request on, by the version of HTTP that it came with.

use std::sync::Arc;

use accede_tm_client::Service;
use axum::{
    body::Body,
    extract::{Request, State},
    response::{IntoResponse as _, Response},
    routing::{MethodRouter, any},
};
use http::{HeaderMap, StatusCode, Uri, Version};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};

/// Where a route leads.
#[derive(Clone, Debug)]
pub enum Upstream {
    /// Always the same server.
    Url(String),
    /// Each process of a service in turn.
    Service(Service),
}

struct Proxy {
    to: Upstream,
    http1: Client<HttpConnector, Body>,
    http2: Client<HttpConnector, Body>,
}

/// The handler of a route.
pub fn to(to: Upstream) -> MethodRouter {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let client = |http2| {
        Client::builder(TokioExecutor::new())
            .http2_only(http2)
            .build(connector.clone())
    };
    // Shared, because the router clones its state several times for each request.
    any(pass_on).with_state(Arc::new(Proxy {
        to,
        http1: client(false),
        http2: client(true),
    }))
}

async fn pass_on(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let silent = crate::reason(&request, "the service did not answer\n");
    proxy.send(request).await.unwrap_or_else(|error| {
        tracing::warn!(error = format!("{error:#}"), "a service did not answer");
        (StatusCode::BAD_GATEWAY, silent).into_response()
    })
}

impl Proxy {
    async fn send(&self, mut request: Request) -> anyhow::Result<Response> {
        let endpoint: Uri = match &self.to {
            Upstream::Url(url) => url.parse()?,
            Upstream::Service(service) => service.pick().await?.parse()?,
        };
        let mut target = endpoint.into_parts();
        target.path_and_query = request.uri().path_and_query().cloned();
        *request.uri_mut() = Uri::from_parts(target)?;
        leave_out_own(request.headers_mut());
        let client = if request.version() == Version::HTTP_2 {
            &self.http2
        } else {
            &self.http1
        };
        let mut response = client.request(request).await?;
        leave_out_own(response.headers_mut());
        Ok(response.map(Body::new))
    }
}

/// These are meant for the gateway, or for one connection.
fn leave_out_own(headers: &mut HeaderMap) {
    for name in [
        "authorization",
        "host",
        "connection",
        "keep-alive",
        "transfer-encoding",
        "upgrade",
    ] {
        headers.remove(name);
    }
}
