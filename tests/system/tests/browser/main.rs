//! Tests the console in a real Chromium, traces in a collector, and metrics in a real Prometheus.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod access;
mod browser;
mod collector;
mod lists;
mod on_prometheus;
mod other_origin;
mod proxy;
mod rendering;
mod repair;
mod shop;
mod traces;
mod waits;

use std::time::Duration;

use accede_test_servers::until;
use anyhow::Result;

/// A browser may start slowly on a loaded machine.
const SOON: Duration = Duration::from_secs(90);

/// Serves these routes until the test ends, and returns their URL.
async fn serve(routes: axum::Router) -> Result<String> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(url)
}
