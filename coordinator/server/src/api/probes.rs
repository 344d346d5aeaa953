//! Answers the liveness and readiness probes, over HTTP and gRPC.

use std::{net::IpAddr, sync::Arc};

use accede_connect::{Probe, limits::PROBE_INTERVAL};
use accede_explain::members::Majority;
use accede_proto::v1::{branches_server, operator_server, refusal::Code, transactions_server};
use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode, header::CONTENT_TYPE},
    response::IntoResponse as _,
    routing::get,
};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tonic_health::{ServingStatus, server::HealthReporter};

use crate::{
    cluster::Peers,
    context::ServerContext,
    limits::{HEALTH_LOOK, READY_BEHIND},
    net::guard,
    pipeline::queue::Gate,
    telemetry::metrics::Metrics,
    wire::refusal,
};

const FOLLOWS: &str = "this coordinator is not the leader";
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The services that gRPC health checks report on. The empty name means the whole server.
const SERVICES: [&str; 4] = [
    "",
    transactions_server::SERVICE_NAME,
    branches_server::SERVICE_NAME,
    operator_server::SERVICE_NAME,
];

/// The HTTP probes and `/metrics`.
pub(super) fn routes(context: &Arc<ServerContext>) -> Router {
    type Context = State<Arc<ServerContext>>;
    let ready = async |State(context): Context| respond(why_unready(&context));
    let leads = async |State(context): Context| respond(why_not_leading(&context));
    let metrics =
        async |State(context): Context| ([(CONTENT_TYPE, METRICS_TYPE)], context.render_metrics());
    Router::new()
        .route("/healthz", get(async || respond(None)))
        .route("/readyz", get(ready))
        .route("/leaderz", get(leads))
        .route("/metrics", get(metrics))
        .with_state(Arc::clone(context))
}

/// The routes that are served until the log is open. A member without data may wait a long time for
/// the others, and an instance for its database. Meanwhile, it passes liveness probes and reports
/// what it is waiting for.
pub(crate) fn startup_routes(peers: &Peers, listen: IpAddr) -> Router {
    let refuse = async |State(peers): State<Peers>, headers: HeaderMap| {
        let reason = peers
            .waits_for()
            .unwrap_or("it is opening its log".to_owned());
        let text = format!("{} is starting: {reason}", peers.name());
        if guard::is_grpc(&headers) {
            refusal::status(&refusal::new(Code::NotLeader, text)).into_http()
        } else {
            respond(Some(text)).into_response()
        }
    };
    let mut routes = Router::new().route("/healthz", get(async || respond(None)));
    if let Peers::Store(_) = peers {
        let metrics = async |State(peers): State<Peers>| {
            (
                [(CONTENT_TYPE, METRICS_TYPE)],
                Metrics::render_starting(&peers),
            )
        };
        routes = routes.route("/metrics", get(metrics));
    }
    guard::guarded(routes.fallback(refuse).with_state(peers.clone()), listen)
}

fn respond(obstacle: Option<String>) -> (StatusCode, String) {
    match obstacle {
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n"),
        None => (StatusCode::OK, "ok\n".to_owned()),
    }
}

/// Ready means that a rolling restart may stop the next daemon, so a follower is ready too, once it
/// could take over. Without a peer port it is not, because it could not pass requests on.
fn why_unready(context: &ServerContext) -> Option<String> {
    why_not_serving(context).or_else(|| context.store_problem.lock().clone())
}

fn why_not_serving(context: &ServerContext) -> Option<String> {
    let Some(peers) = context
        .peers
        .as_ref()
        .filter(|_| !context.config.is_isolated)
    else {
        return why_not_leading(context);
    };
    if let Some(why) = why_stopping(context) {
        return Some(why);
    }
    let is_current = peers.behind().is_some_and(|behind| behind < READY_BEHIND);
    let lag = match context.leader_epoch() {
        Some(_) => None,
        None if peers.leader().is_none() => Some("it has no leader"),
        None => (!is_current).then_some("it is catching up"),
    };
    let why = peers.obstacle().or(lag.map(str::to_owned))?;
    let majority = peers
        .member()
        .map(|_| Majority::of(&super::cluster::members(context)));
    Some(match majority.filter(Majority::is_blocked) {
        Some(majority) => format!("{why}. {}", majority.verdict()),
        None => why,
    })
}

fn why_not_leading(context: &ServerContext) -> Option<String> {
    let trouble = || context.peers.as_ref()?.trouble();
    why_stopping(context)
        .or_else(|| trouble().map(|trouble| trouble.to_string()))
        .or_else(|| context.leader_epoch().is_none().then(|| FOLLOWS.to_owned()))
}

fn why_stopping(context: &ServerContext) -> Option<String> {
    if context.log.failure().is_some() {
        return Some("the log has failed".to_owned());
    }
    let is_stopping = context.end_sessions.is_cancelled() || context.queue.gate() != Gate::Open;
    is_stopping.then(|| "shutting down".to_owned())
}

/// The status that gRPC health checks report.
pub(crate) struct Health {
    reporter: HealthReporter,
    follower: Option<AbortOnDropHandle<()>>,
}

impl Health {
    /// Begins as not serving.
    pub(super) async fn new(reporter: HealthReporter) -> Self {
        report(&reporter, false).await;
        Self {
            reporter,
            follower: None,
        }
    }

    /// Reports that the daemon serves. On a store, the status then follows `/readyz`.
    pub(crate) async fn start(&mut self, context: &Arc<ServerContext>) {
        let Some(store) = &context.config.store else {
            return report(&self.reporter, true).await;
        };
        let check = check_store(Arc::clone(context), store.probe());
        let (context, reporter) = (Arc::clone(context), self.reporter.clone());
        let follow = async move {
            let mut was_ready = false;
            loop {
                let is_ready = why_unready(&context).is_none();
                if std::mem::replace(&mut was_ready, is_ready) != is_ready {
                    report(&reporter, is_ready).await;
                }
                sleep(HEALTH_LOOK).await;
            }
        };
        let both = async {
            tokio::join!(check, follow);
        };
        self.follower = Some(AbortOnDropHandle::new(tokio::spawn(both)));
    }

    /// Reports from now on that the daemon does not serve.
    pub(crate) async fn stop(&mut self) {
        if let Some(follower) = self.follower.take() {
            follower.abort();
            let _ = follower.await;
        }
        report(&self.reporter, false).await;
    }
}

/// The log notices an outage by itself, but not that its next login would fail.
async fn check_store(context: Arc<ServerContext>, mut probe: Probe) {
    loop {
        sleep(PROBE_INTERVAL).await;
        let problem = probe
            .check()
            .await
            .problem
            .map(|problem| problem.to_string());
        let before = std::mem::replace(&mut *context.store_problem.lock(), problem.clone());
        if let (None, Some(problem)) = (before, problem) {
            tracing::warn!(problem, "the live check of the store has failed");
        }
    }
}

async fn report(reporter: &HealthReporter, is_serving: bool) {
    let status = if is_serving {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    for service in SERVICES {
        reporter.set_service_status(service, status).await;
    }
}
