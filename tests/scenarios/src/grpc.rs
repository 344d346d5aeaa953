//! Runs steps over gRPC. Both messages are a `google.protobuf.StringValue` with the JSON of `/run`,
//! so no language needs generated code.

use std::sync::Arc;

use accede_tm_client::propagate::{LocalIncomingXidLayer, StrictGrpcXid};
use anyhow::Result;
use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, uri::PathAndQuery},
    response::IntoResponse,
    routing::post,
};
use tokio::net::TcpListener;
use tonic::{
    Code, Status,
    transport::{Channel, Server, server::TcpIncoming},
};
use tonic_prost::ProstCodec;

use crate::{
    service::Service,
    steps::{Run, Step},
};

const METHOD: &str = "/scenarios.Steps/Run";

fn codec() -> ProstCodec<String, String> {
    ProstCodec::default()
}

pub(crate) async fn call(address: &str, steps: &[Step]) -> Result<()> {
    let channel = Channel::from_shared(format!("http://{address}"))?.connect_lazy();
    let mut client = tonic::client::Grpc::new(StrictGrpcXid::new(channel).allow(Code::NotFound));
    client.ready().await?;
    let request = tonic::Request::new(serde_json::to_string(steps)?);
    let path = PathAndQuery::from_static(METHOD);
    match client.unary(request, path, codec()).await {
        Err(status) if status.code() != Code::NotFound => Err(status.into()),
        _ => Ok(()),
    }
}

pub(crate) async fn serve(listener: TcpListener, service: Arc<Service>) -> Result<()> {
    let routes = Router::new().route(METHOD, post(unary)).with_state(service);
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    let mut server = Server::builder().layer(LocalIncomingXidLayer);
    let server = server.add_routes(routes.into());
    Ok(server.serve_with_incoming(incoming).await?)
}

async fn unary(State(service): State<Arc<Service>>, request: Request) -> impl IntoResponse {
    let method = tower::service_fn(move |request| run(Run::new(&service), request));
    let mut server = tonic::server::Grpc::new(codec());
    server.unary(method, request).await
}

async fn run(run: Run, request: tonic::Request<String>) -> Result<tonic::Response<String>, Status> {
    let steps: Vec<Step> = serde_json::from_str(request.get_ref())
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let (status, answer) = run.answer(&steps).await;
    let code = match status {
        StatusCode::OK => return Ok(tonic::Response::new(answer.to_string())),
        StatusCode::NOT_FOUND => Code::NotFound,
        StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
        _ => Code::Internal,
    };
    Err(Status::new(code, answer.to_string()))
}
