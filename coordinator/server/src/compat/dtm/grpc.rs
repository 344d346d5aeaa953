//! DTM's gRPC API.

use accede_dtm::{
    Global, Registration,
    wire::{self, dtm_server::Dtm},
};
use tonic::{Request, Response, Status};

use super::{DtmService, Result, new_gid};
use crate::net::lists;

type Answer<T> = std::result::Result<Response<T>, Status>;

fn answer<T>(result: Result<T>) -> Answer<T> {
    Ok(Response::new(result?))
}

fn global(request: Request<wire::Global>) -> std::result::Result<Global, Status> {
    lists::check_json(request.get_ref().steps.as_bytes())?;
    Ok(Global::from_grpc(request.into_inner())?)
}

#[tonic::async_trait]
impl Dtm for DtmService {
    async fn new_gid(&self, _: Request<()>) -> Answer<wire::Gid> {
        answer(Ok(wire::Gid { gid: new_gid() }))
    }

    async fn prepare(&self, request: Request<wire::Global>) -> Answer<()> {
        answer(self.prepare(global(request)?).await)
    }

    async fn prepare_workflow(&self, request: Request<wire::Global>) -> Answer<wire::Workflow> {
        answer(self.prepare_workflow(global(request)?).await)
    }

    async fn submit(&self, request: Request<wire::Global>) -> Answer<()> {
        answer(self.submit(global(request)?).await)
    }

    async fn abort(&self, request: Request<wire::Global>) -> Answer<()> {
        answer(self.abort(global(request)?).await)
    }

    async fn register_branch(&self, request: Request<wire::Registration>) -> Answer<()> {
        answer(
            self.register(Registration::from_grpc(request.into_inner())?)
                .await,
        )
    }

    async fn subscribe(&self, request: Request<wire::Topic>) -> Answer<()> {
        let wire::Topic { topic, url } = request.get_ref();
        answer(self.subscribe(topic, url).await)
    }

    async fn unsubscribe(&self, request: Request<wire::Topic>) -> Answer<()> {
        let wire::Topic { topic, url } = request.get_ref();
        answer(self.unsubscribe(topic, Some(url)).await)
    }

    async fn delete_topic(&self, request: Request<wire::Topic>) -> Answer<()> {
        answer(self.unsubscribe(&request.get_ref().topic, None).await)
    }
}
