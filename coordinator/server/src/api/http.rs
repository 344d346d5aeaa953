//! Routes everything on the main port: gRPC with health checks and reflection, and the HTTP
//! endpoints.

use std::{net::IpAddr, sync::Arc};

use accede_explain::members::Majority;
use accede_proto::v1::{
    FILE_DESCRIPTORS, actions_server::ActionsServer, branches_server::BranchesServer,
    cluster_server::ClusterServer, half_messages_server::HalfMessagesServer,
    insight_server::InsightServer, keys_server::KeysServer, locks_server::LocksServer,
    operator_server::OperatorServer, refusal::Code, registry_server::RegistryServer,
    sequences_server::SequencesServer, transactions_server::TransactionsServer,
};
use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode},
    middleware::{from_fn, from_fn_with_state},
    response::IntoResponse as _,
    routing::get,
};
use tonic::{server::NamedService as _, service::Routes};
use tonic_health::{ServingStatus, server::HealthReporter};

use crate::{
    Error, access,
    api::{
        actions::ActionsService, branches::BranchesService, cluster::ClusterService,
        half_messages::HalfMessagesService, local_worker::LocalWorker, locks::LocksService,
        operator::OperatorService, registry::RegistryService, transactions::TransactionsService,
    },
    cluster::{Peers, route},
    context::ServerContext,
    limits::{MESSAGE_BYTES, READY_BEHIND},
    net::{guard, json},
    pipeline::queue::Gate,
    wire::refusal,
};

type TransactionsGrpc = TransactionsServer<TransactionsService>;
type BranchesGrpc = BranchesServer<BranchesService>;
type OperatorGrpc = OperatorServer<OperatorService>;

/// Builds all routes, and the reporter that sets the status of the gRPC health checks.
pub(crate) async fn routes(
    context: &Arc<ServerContext>,
    worker: Arc<LocalWorker>,
    console: impl FnOnce(Router) -> Router,
) -> Result<(Router, HealthReporter), Error> {
    let (health, health_service) = tonic_health::server::health_reporter();
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .map_err(|error| {
            tracing::error!(%error, "cannot read the compiled protobuf descriptors");
            Error::Ended { part: "reflection" }
        })?;
    let transactions = TransactionsService::new(Arc::clone(context), Arc::clone(&worker));
    let keys = KeysServer::new(transactions.clone());
    let transactions = TransactionsServer::new(transactions);
    let locks = LocksService {
        context: Arc::clone(context),
        worker,
    };
    let branches = BranchesServer::new(BranchesService::new(Arc::clone(context)));
    let operator = OperatorServer::new(OperatorService::new(Arc::clone(context)));
    let grpc = Routes::new(health_service)
        .add_service(reflection)
        .add_service(transactions.max_decoding_message_size(MESSAGE_BYTES))
        .add_service(branches.max_decoding_message_size(MESSAGE_BYTES))
        .add_service(operator.max_decoding_message_size(MESSAGE_BYTES))
        .add_service(ClusterServer::new(ClusterService(Arc::clone(context))))
        .add_service(InsightServer::new(OperatorService::new(Arc::clone(
            context,
        ))))
        .add_service(HalfMessagesServer::new(HalfMessagesService(Arc::clone(
            context,
        ))))
        .add_service(ActionsServer::new(ActionsService(Arc::clone(context))))
        .add_service(keys)
        .add_service(LocksServer::new(locks.clone()))
        .add_service(SequencesServer::new(locks))
        .add_service(RegistryServer::new(RegistryService(Arc::clone(context))))
        .prepare()
        .into_axum_router();
    let pages = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/leaderz", get(leader_probe))
        .route("/metrics", get(metrics))
        .with_state(Arc::clone(context));
    set_serving(&health, false).await;
    let grpc = grpc
        .route_layer(from_fn_with_state(
            route::Router::new(context),
            route::route,
        ))
        .route_layer(from_fn(guard::only_grpc_or_json))
        .route_layer(from_fn(json::as_grpc));
    let mut all = pages
        .merge(grpc.reset_fallback())
        .fallback(guard::unknown_path)
        .layer(from_fn_with_state(Arc::clone(context), access::check));
    if context.config.has_console() {
        all = console(all.clone().with_state(())).merge(all);
    }
    Ok((guard::guarded(all, context.config.listen.ip()), health))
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
        match guard::is_grpc(&headers) {
            true => refusal::status(&refusal::new(Code::NotLeader, text)).into_http(),
            false => (StatusCode::SERVICE_UNAVAILABLE, text + "\n").into_response(),
        }
    };
    let routes = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .fallback(refuse)
        .with_state(peers.clone());
    guard::guarded(routes, listen)
}

/// The services that gRPC health checks report on. The empty name means the whole server.
const SERVICES: [&str; 4] = [
    "",
    TransactionsGrpc::NAME,
    BranchesGrpc::NAME,
    OperatorGrpc::NAME,
];

/// Sets the status that gRPC health checks report.
pub(crate) async fn set_serving(health: &HealthReporter, serving: bool) {
    let status = match serving {
        true => ServingStatus::Serving,
        false => ServingStatus::NotServing,
    };
    for service in SERVICES {
        health.set_service_status(service, status).await;
    }
}

const FOLLOWS: &str = "this coordinator is not the leader";

/// Handles the readiness probe. Ready means that a rolling restart may stop the next member, so a
/// follower is ready too, once it is a voter and has caught up.
async fn ready(State(context): State<Arc<ServerContext>>) -> (StatusCode, String) {
    let Some(peers) = &context.peers else {
        return leader_probe(State(context)).await;
    };
    let is_current = peers.behind().is_some_and(|behind| behind < READY_BEHIND);
    let obstacle = match context.leader_epoch() {
        Some(_) => None,
        None if context.config.is_isolated => Some(FOLLOWS),
        None if peers.leader().is_none() => Some("it has no leader"),
        None => (!is_current).then_some("it is catching up"),
    };
    let Some(why) = peers.obstacle().or(obstacle.map(str::to_owned)) else {
        return probe(&context, None);
    };
    let majority = Majority::of(&super::cluster::members(&context));
    match majority.is_blocked() {
        true => probe(&context, Some(&format!("{why}. {}", majority.verdict()))),
        false => probe(&context, Some(&why)),
    }
}

async fn leader_probe(State(context): State<Arc<ServerContext>>) -> (StatusCode, String) {
    let follows = context.leader_epoch().is_none();
    probe(&context, follows.then_some(FOLLOWS))
}

fn probe(context: &ServerContext, obstacle: Option<&str>) -> (StatusCode, String) {
    let is_stopping = context.end_sessions.is_cancelled() || context.queue.gate() != Gate::Open;
    let failed = context.log.failure().map(|_| "the log has failed");
    match failed
        .or(is_stopping.then_some("shutting down"))
        .or(obstacle)
    {
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        None => (StatusCode::OK, "ok\n".to_owned()),
    }
}

async fn metrics(
    State(context): State<Arc<ServerContext>>,
) -> ([(axum::http::HeaderName, &'static str); 1], String) {
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    (
        [(axum::http::header::CONTENT_TYPE, content_type)],
        context.render_metrics(),
    )
}
