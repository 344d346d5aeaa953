//! What people look at: the console in a real Chromium, traces in a collector, and figures in a real
//! Prometheus.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod access;
mod browser;
mod collector;
mod lists;
mod looks;
mod on_prometheus;
mod other_origin;
mod repair;
mod shop;
mod traces;

use std::time::Duration;

use anyhow::{Result, bail};

/// A browser may start slowly on a loaded machine.
const SOON: Duration = Duration::from_secs(90);

/// Asks until there is no error. In the end, the last error tells what was there instead.
async fn until<T>(mut holds: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let start = accede_tests::clock::now();
    loop {
        match holds().await {
            Ok(found) => return Ok(found),
            Err(error) if start.elapsed() > SOON => bail!("not within {SOON:?}: {error:#}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(30)).await,
        }
    }
}

/// Serves these routes as long as the test runs. Returns their URL.
async fn serve(routes: axum::Router) -> Result<String> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(url)
}
