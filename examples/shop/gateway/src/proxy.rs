//! Forwards a request upstream, using the HTTP version that it arrived with.

use std::sync::Arc;

use accede::client::Service;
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

/// The destination of a route.
#[derive(Clone, Debug)]
pub enum Upstream {
    /// A fixed server.
    Url(String),
    /// The instances of a registered service, in round-robin order.
    Service(Service),
}

struct Proxy {
    to: Upstream,
    http1: Client<HttpConnector, Body>,
    http2: Client<HttpConnector, Body>,
}

/// Returns a handler that forwards requests to this destination.
pub fn to(to: Upstream) -> MethodRouter {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    let client = |http2| {
        Client::builder(TokioExecutor::new())
            .http2_only(http2)
            .build(connector.clone())
    };
    // Use an `Arc`, because the router clones its state several times for each request.
    any(forward).with_state(Arc::new(Proxy {
        to,
        http1: client(false),
        http2: client(true),
    }))
}

async fn forward(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let silent = crate::reason(&request, "the upstream service did not respond\n");
    proxy.send(request).await.unwrap_or_else(|error| {
        tracing::warn!(
            error = format!("{error:#}"),
            "an upstream service did not respond"
        );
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
        remove_hop_headers(request.headers_mut());
        let client = if request.version() == Version::HTTP_2 {
            &self.http2
        } else {
            &self.http1
        };
        let mut response = client.request(request).await?;
        remove_hop_headers(response.headers_mut());
        Ok(response.map(Body::new))
    }
}

/// Removes the headers that are meant for the gateway or apply to only one connection.
fn remove_hop_headers(headers: &mut HeaderMap) {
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
