//! The API that lists who uses the coordinator, and the middleware that notices them.

use std::sync::Arc;

use accede_proto::v1::{Empty, ProcessGroup, ProcessList, processes_server::Processes};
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
        let mut list = self.0.processes.list();
        if !self.0.config.seata_xa_strict {
            list.processes.push(ProcessGroup {
                kind: "coordinator".to_owned(),
                name: "accede".to_owned(),
                library: "rust".to_owned(),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                count: 1,
                opted_out: vec!["seata_xa_strict=false".to_owned()],
                ..ProcessGroup::default()
            });
        }
        Ok(tonic::Response::new(list))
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
