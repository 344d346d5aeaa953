//! Routes everything on the main port: gRPC with health checks and reflection, and the HTTP
//! endpoints.

use std::sync::Arc;

use accede_proto::v1::{
    FILE_DESCRIPTORS, actions_server::ActionsServer, branches_server::BranchesServer,
    calls_server::CallsServer, cluster_server::ClusterServer, databases_server::DatabasesServer,
    half_messages_server::HalfMessagesServer, insight_server::InsightServer,
    keys_server::KeysServer, lockouts_server::LockoutsServer, locks_server::LocksServer,
    operator_server::OperatorServer, pools_server::PoolsServer, processes_server::ProcessesServer,
    registry_server::RegistryServer, sequences_server::SequencesServer,
    transactions_server::TransactionsServer, turns_server::TurnsServer, undos_server::UndosServer,
};
use axum::{
    Router,
    extract::Request,
    middleware::{from_fn, from_fn_with_state},
};
use tonic::service::Routes;

use crate::{
    Error, access,
    api::{
        actions::ActionsService,
        branches::BranchesService,
        calls::CallsService,
        cluster::ClusterService,
        databases::DatabasesService,
        half_messages::HalfMessagesService,
        local_worker::LocalWorker,
        locks::LocksService,
        operator::OperatorService,
        pools::PoolsService,
        probes::{self, Health},
        processes::{self, ProcessesService},
        registry::RegistryService,
        transactions::TransactionsService,
        turns::TurnsService,
        undos::UndosService,
    },
    cluster::route,
    context::ServerContext,
    limits::MESSAGE_BYTES,
    net::{guard, json},
};

/// Builds all routes except for the console's, and the status of the gRPC health checks.
pub(crate) async fn routes(
    context: &Arc<ServerContext>,
    worker: Arc<LocalWorker>,
) -> Result<(Router, Health), Error> {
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
        .add_service(CallsServer::new(CallsService(Arc::clone(context))))
        .add_service(ProcessesServer::new(ProcessesService(Arc::clone(context))))
        .add_service(DatabasesServer::new(DatabasesService(Arc::clone(context))))
        .add_service(LockoutsServer::new(DatabasesService(Arc::clone(context))))
        .add_service(PoolsServer::new(PoolsService(Arc::clone(context))))
        .add_service(TurnsServer::new(TurnsService(Arc::clone(context))))
        .add_service(UndosServer::new(UndosService(Arc::clone(context))))
        .add_service(LocksServer::new(locks.clone()))
        .add_service(SequencesServer::new(locks))
        .add_service(RegistryServer::new(RegistryService(Arc::clone(context))))
        .prepare()
        .into_axum_router();
    let grpc = grpc
        .route_layer(from_fn_with_state(
            Arc::clone(context),
            processes::note_sender,
        ))
        .route_layer(from_fn_with_state(
            route::Router::new(context),
            route::route,
        ))
        .route_layer(from_fn(guard::only_grpc_or_json))
        .route_layer(from_fn(json::as_grpc));
    let has_console = context.config.has_console();
    let all = probes::routes(context)
        .merge(grpc.reset_fallback())
        .fallback(move |request: Request| guard::unknown_path(request, has_console))
        .layer(from_fn_with_state(Arc::clone(context), access::check));
    Ok((all, Health::new(health).await))
}
