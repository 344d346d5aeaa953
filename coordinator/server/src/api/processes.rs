//! The API that lists who uses the coordinator, and the middleware that notices them.

use std::sync::Arc;

use accede_proto::v1::{Empty, ProcessList, processes_server::Processes};
use axum::{
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use tonic::Status;

use crate::{
    context::ServerContext,
    net::method::{self, Kind},
};

pub(super) struct ProcessesService(pub(super) Arc<ServerContext>);

#[tonic::async_trait]
impl Processes for ProcessesService {
    async fn list(&self, _: tonic::Request<Empty>) -> Result<tonic::Response<ProcessList>, Status> {
        Ok(tonic::Response::new(self.0.processes.list()))
    }
}

/// Notes the sender of a unary call that this member handles.
pub(super) async fn note_sender(
    State(context): State<Arc<ServerContext>>,
    request: Request,
    next: Next,
) -> Response {
    if method::of(request.uri().path()).0 != Kind::Session {
        context.processes.note_call(request.headers());
    }
    next.run(request).await
}
