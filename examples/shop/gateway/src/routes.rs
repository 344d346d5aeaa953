//! Builds a router from the routes file.

use std::time::Duration;

use accede::client::{Options, TransactionClient, gateway::TransactionLayer, limits, propagate};
use anyhow::{Context as _, Result, anyhow, ensure};
use axum::{
    Router,
    extract::Request,
    middleware::{from_fn_with_state, map_request},
    routing::MethodRouter,
};
use config::{Config, File, FileFormat};
use http::{StatusCode, Uri, request::Parts};
use serde::Deserialize;
use tower_http::timeout::TimeoutLayer;

use crate::{
    callers::{self, Caller},
    proxy::{self, Upstream},
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    caller: Vec<Caller>,
    route: Vec<Route>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Route {
    path: String,
    to: String,
    transaction: Option<String>,
    timeout: String,
}

/// Validates the whole file and builds its router.
///
/// # Errors
/// The first error in the file.
pub fn read(text: &str, client: &TransactionClient) -> Result<Router> {
    let file = File::from_str(text.trim_start_matches('\u{feff}'), FileFormat::Toml);
    let content: Content = Config::builder()
        .add_source(file)
        .build()?
        .try_deserialize()?;
    let (mut router, mut paths) = (Router::new().without_v07_checks(), matchit::Router::new());
    for route in content.route {
        let handler = route
            .handler(client)
            .with_context(|| format!("invalid route {}", route.path))?;
        // Reject invalid and conflicting paths here, because axum would panic on them.
        ensure!(
            route.path.starts_with('/'),
            "the path {:?} must begin with a slash",
            route.path
        );
        paths
            .insert(&route.path, ())
            .map_err(|error| anyhow!("the path {}: {error}", route.path))?;
        router = router.route(&route.path, handler);
    }
    Ok(router.layer(from_fn_with_state(
        callers::read(content.caller)?,
        callers::admit,
    )))
}

impl Route {
    fn handler(&self, client: &TransactionClient) -> Result<MethodRouter> {
        let timeout: Duration =
            humantime::parse_duration(&self.timeout).context("invalid timeout")?;
        ensure!(
            (limits::MIN_TIMEOUT..=limits::MAX_TIMEOUT).contains(&timeout),
            "the timeout must be between 1ms and 1day"
        );
        let to = match self.to.strip_prefix("http://") {
            Some(_) => self
                .to
                .parse::<Uri>()
                .map(|_| Upstream::Url(self.to.clone()))?,
            None if self.to.contains([':', '/']) => {
                return Err(anyhow!("`to` must be a service name or begin with http://"));
            }
            None => Upstream::Service(client.service(&self.to)?),
        };
        let handler = proxy::to(to).layer(TimeoutLayer::with_status_code(
            StatusCode::BAD_GATEWAY,
            timeout,
        ));
        let Some(name) = self.transaction.clone() else {
            return Ok(handler.layer(map_request(async |mut request: Request| {
                propagate::remove(request.headers_mut());
                request
            })));
        };
        let caller = |request: &Parts| {
            request
                .extensions
                .get::<Caller>()
                .map(|caller| caller.name.clone())
                .unwrap_or_default()
        };
        Ok(handler.layer(
            TransactionLayer::new(client.clone(), Options::new(name).timeout(timeout))
                .keys_without_database()
                .caller(caller),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = include_str!("../routes.toml");

    #[tokio::test]
    async fn invalid_routes_file_is_explained_without_panic() {
        let own = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TransactionClient::builder(format!("http://{}", own.local_addr().unwrap()))
            .build()
            .unwrap();
        assert!(read(&format!("\u{feff}{}", FILE.replace('\n', "\r\n")), &client).is_ok());
        let twice = format!("{FILE}{}", &FILE[FILE.find("[[route]]").unwrap()..]);
        for (text, expected) in [
            (String::new(), "caller"),
            (twice, "conflict"),
            (FILE.replace("\"/shop", "\"shop"), "slash"),
            (FILE.replace("PlaceOrder", "{*rest}/more"), "the path"),
            (FILE.replace("20s", "soon"), "timeout"),
            (FILE.replace("\"front\"", "\"https://front\""), "http://"),
            (
                FILE.replace("transaction =", "transactoin ="),
                "transactoin",
            ),
            (FILE.replace("= 100", "= 0"), "nonzero"),
            (FILE.replace("\"0000", "\""), "64 hex digits"),
        ] {
            let error = format!("{:#}", read(&text, &client).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
