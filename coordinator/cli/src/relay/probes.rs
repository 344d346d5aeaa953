//! Serves the relay's `/healthz` and `/readyz`.

use std::net::SocketAddr;

use accede_rm_agent::RmAgent;
use axum::{Router, http::StatusCode, routing::get};
use tokio::net::TcpListener;

use crate::failure::Failure;

/// Starts the health endpoints and returns the bound address. A relay that sends to a broker is
/// ready without a coordinator.
pub(super) async fn serve(
    address: SocketAddr,
    agent: &RmAgent,
    database: &str,
    needs_coordinator: bool,
) -> Result<SocketAddr, Failure> {
    let failed = |error| {
        Failure::failed(format!(
            "cannot listen on {address}: {error}; choose another --http-listen"
        ))
    };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    let (agent, database) = (agent.clone(), database.to_owned());
    let ready = move || {
        let obstacle = agent.relay_problem(&database);
        std::future::ready(
            match obstacle.or_else(|| agent.status().obstacle().filter(|_| needs_coordinator)) {
                None => (StatusCode::OK, "ready\n".to_owned()),
                Some(why) => (
                    StatusCode::SERVICE_UNAVAILABLE,
                    format!("not ready: {why}\n"),
                ),
            },
        )
    };
    let routes = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready));
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(bound)
}
