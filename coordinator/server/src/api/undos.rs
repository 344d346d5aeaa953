//! The API with which agents report the locks that their undos wait for.

use std::sync::Arc;

use accede_proto::v1::{Empty, UndoWait, undos_server::Undos};
use tonic::{Request, Response, Status};

use super::refused;
use crate::{access::Caller, context::ServerContext, wire::convert};

pub(super) struct UndosService(pub(super) Arc<ServerContext>);

#[tonic::async_trait]
impl Undos for UndosService {
    async fn report(&self, request: Request<UndoWait>) -> Result<Response<Empty>, Status> {
        let (caller, wait) = (Caller::of(&request), request.into_inner());
        let resource = wait.resource.clone();
        caller.serves(&resource).map_err(refused)?;
        let (key, waits_for) = convert::undo_wait(wait).map_err(refused)?;
        self.0.orders.note_undo_wait(&resource, key, waits_for);
        Ok(Response::new(Empty {}))
    }
}
