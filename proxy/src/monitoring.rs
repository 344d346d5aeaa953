//! Serves `/healthz`, `/readyz` and `/metrics`.

use std::net::SocketAddr;

use accede_connect::certificate::{EXPIRY_METRIC, RELOAD_FAILED_METRIC};
use accede_rm_agent::{RmAgent, process};
use axum::{Router, extract::State, http::StatusCode, routing::get};
use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};
use tokio::{net::TcpListener, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{Address, Backend, Error, HeldConfig, limits::READY_TIMEOUT};

const SESSIONS: &str = "accede_proxy_held_sessions";
const WAITING: &str = "accede_proxy_held_waiting";
const HELD: &str = "accede_proxy_held_total";
const UNMARKED: &str = "accede_proxy_unmarked_writes_total";
const RELAYED: &str = "accede_proxy_relayed_total";

/// How a local commit under an XID has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Commit {
    Committed,
    Retryable,
    Refused,
    ConnectionLost,
}

pub(crate) struct Metrics {
    recorder: PrometheusRecorder,
    pub(crate) connections: Gauge,
    /// By [`Commit`].
    commits: [Counter; 4],
}

impl Metrics {
    pub(crate) fn new(held: Option<&HeldConfig>) -> Self {
        const COMMITS: &str = "accede_proxy_commits_total";
        let recorder = PrometheusBuilder::new().build_recorder();
        let (connections, commits) = metrics::with_local_recorder(&recorder, || {
            describe_gauge!("accede_proxy_connections", "Connected clients.");
            describe_gauge!("accede_proxy_ready", "1 if branches can register.");
            describe_gauge!(
                "accede_proxy_open_branches",
                "Branches that are committing."
            );
            describe_counter!(COMMITS, "Local commits under an XID, by result.");
            describe_counter!("accede_proxy_orders_total", "Phase-two orders, by result.");
            describe_counter!(UNMARKED, "Writes with neither an XID nor the mark local.");
            if let Some(held) = held {
                describe_held(held);
            }
            let results = ["committed", "retryable", "refused", "connection_lost"];
            let commits = results.map(|result| counter!(COMMITS, "result" => result));
            (gauge!("accede_proxy_connections"), commits)
        });
        Self {
            recorder,
            connections,
            commits,
        }
    }

    /// Counts a held session that has ended in this way.
    pub(crate) fn count_held(&self, result: &'static str) {
        metrics::with_local_recorder(&self.recorder, || {
            counter!(HELD, "result" => result).increment(1)
        });
    }

    /// Counts a connection to the proxy that holds an XID's session.
    pub(crate) fn count_relayed(&self) {
        metrics::with_local_recorder(&self.recorder, || counter!(RELAYED).increment(1));
    }

    pub(crate) fn count_commit(&self, commit: Commit) {
        self.commits[commit as usize].increment(1);
    }
}

fn describe_held(held: &HeldConfig) {
    const LIMIT: &str = "accede_proxy_held_sessions_limit";
    describe_gauge!(SESSIONS, "Sessions that are held for a global transaction.");
    describe_gauge!(LIMIT, "The maximum number of held sessions.");
    describe_gauge!(WAITING, "Global transactions that wait for a held session.");
    describe_counter!(HELD, "Held sessions that have ended, by result.");
    describe_counter!(
        RELAYED,
        "Connections to the proxy that holds an XID's session."
    );
    gauge!(LIMIT).set(as_gauge(held.max_sessions));
    counter!(RELAYED).absolute(0);
    for result in [
        "prepared",
        "committed",
        "read_only",
        "rolled_back",
        "refused",
        "doomed",
    ] {
        counter!(HELD, "result" => result).absolute(0);
    }
}

fn as_gauge(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Starts the HTTP listener and returns its bound address.
pub(crate) async fn serve(
    address: SocketAddr,
    backend: &Backend,
    agent: &RmAgent,
    stopped: CancellationToken,
) -> Result<SocketAddr, Error> {
    let failed = |source| Error::Listen {
        address: Address::Tcp(address),
        source,
    };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    let routes = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readyz))
        .route("/metrics", get(render))
        .with_state((backend.clone(), agent.clone()));
    let serve = axum::serve(listener, routes).with_graceful_shutdown(stopped.cancelled_owned());
    tokio::spawn(serve.into_future());
    Ok(bound)
}

async fn readyz(State((backend, agent)): State<(Backend, RmAgent)>) -> (StatusCode, String) {
    match obstacle(&backend, &agent).await {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(why) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("not ready: {why}\n"),
        ),
    }
}

/// Returns the reason why a branch could not commit now, if there is one.
async fn obstacle(backend: &Backend, agent: &RmAgent) -> Option<String> {
    if backend.clients().stopping.is_cancelled()
        || backend.holder().is_some_and(|holder| holder.is_draining())
    {
        return Some("the proxy is stopping".to_owned());
    }
    if let Some(obstacle) = agent.status().obstacle() {
        return Some(obstacle);
    }
    match timeout(READY_TIMEOUT, backend.check()).await {
        Ok(checked) => checked.err().map(|error| error.to_string()),
        Err(_) => Some(format!(
            "the database has not responded within {READY_TIMEOUT:?}"
        )),
    }
}

async fn render(State((backend, agent)): State<(Backend, RmAgent)>) -> String {
    let (status, is_ready) = (agent.status(), obstacle(&backend, &agent).await.is_none());
    let recorder = &backend.clients().metrics.recorder;
    metrics::with_local_recorder(recorder, || {
        gauge!("accede_proxy_ready").set(u8::from(is_ready));
        gauge!("accede_proxy_open_branches").set(as_gauge(status.open_branches));
        counter!(UNMARKED).absolute(process::unmarked_writes());
        if let Some(certificate) = &backend.clients().certificate {
            describe_gauge!(EXPIRY_METRIC, "When the certificate expires.");
            describe_gauge!(
                RELOAD_FAILED_METRIC,
                "1 if the changed certificate cannot be used."
            );
            gauge!(EXPIRY_METRIC).set(certificate.expiry());
            gauge!(RELOAD_FAILED_METRIC).set(u8::from(certificate.has_reload_failed()));
        }
        if let Some((held, waiting)) = backend.holder().map(|holder| holder.usage()) {
            gauge!(SESSIONS).set(as_gauge(held));
            gauge!(WAITING).set(as_gauge(waiting));
        }
        for resource in &status.resources {
            for (result, count) in [
                ("committed", resource.committed),
                ("rolled_back", resource.rolled_back),
                ("unavailable", resource.unavailable),
                ("failed", resource.failed),
                ("stuck", resource.stuck),
            ] {
                counter!("accede_proxy_orders_total", "result" => result).absolute(count);
            }
        }
    });
    recorder.handle().render()
}
