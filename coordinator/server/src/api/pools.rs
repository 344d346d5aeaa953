//! The API with which services report the waits for their connection pools.

use std::sync::Arc;

use accede_core::limits::MAX_NAME_BYTES;
use accede_proto::v1::{PoolAdvice, PoolReport, pools_server::Pools};
use tonic::{Request, Response, Status};

use crate::context::ServerContext;

pub(super) struct PoolsService(pub(super) Arc<ServerContext>);

#[tonic::async_trait]
impl Pools for PoolsService {
    async fn report(&self, request: Request<PoolReport>) -> Result<Response<PoolAdvice>, Status> {
        let (context, mut report) = (&self.0, request.into_inner());
        // A copy, because truncating would keep the memory of an overlong name.
        report.pool = report.pool[..report.pool.floor_char_boundary(MAX_NAME_BYTES)].to_owned();
        let (state, now) = (context.state.read(), context.clock.at());
        Ok(Response::new(
            context.lock_waits.advise(&state, now, report),
        ))
    }
}
