//! Serves callback actions to callers without a session.

use std::sync::Arc;

use accede_core::{ActionEnd, Command, EndAction, Rejection, Reply, State, Timestamp};
use accede_proto::v1::{
    AddActionRequest, AddedAction, EndActionRequest, EndedAction, actions_server::Actions,
    refusal::Code,
};
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use super::refused;
use crate::{
    context::ServerContext,
    limits::{BEGIN_PAUSE, LAST_BEGIN_PAUSE},
    pipeline::reply_to::ReplyTo,
    wire::convert::actions,
};

/// The `Actions` service.
pub(crate) struct ActionsService(pub(crate) Arc<ServerContext>);

#[tonic::async_trait]
impl Actions for ActionsService {
    async fn add(
        &self,
        request: Request<AddActionRequest>,
    ) -> Result<Response<AddedAction>, Status> {
        let context = &self.0;
        let callback = |url: &str, signature: &str| context.callbacks.check_action(url, signature);
        let add = actions::add(request.into_inner(), callback).map_err(refused)?;
        let about = (Some(add.xid), None);
        let take = |reply| match reply {
            Reply::Registered { branch, .. } => Ok(AddedAction { branch: branch.0 }),
            other => Err(other),
        };
        // A Rust caller does not wait for its begin, so a called service's action can arrive first.
        let mut pause = BEGIN_PAUSE;
        loop {
            match context
                .execute_with(Command::AddAction(add.clone()), about, take)
                .await
            {
                Err(refusal) if refusal.code() == Code::NotBegun && pause <= LAST_BEGIN_PAUSE => {
                    sleep(pause).await;
                    pause *= 2;
                }
                added => return added.map(Response::new).map_err(refused),
            }
        }
    }

    async fn end(
        &self,
        request: Request<EndActionRequest>,
    ) -> Result<Response<EndedAction>, Status> {
        let context = &self.0;
        let end = actions::end(&request.into_inner()).map_err(refused)?;
        let ended = |rolled_back, cancel_again| EndedAction {
            rolled_back,
            cancel_again,
        };
        let is_leader = context.leader_epoch().is_some();
        if is_leader && is_in_time(&context.state.read(), &end, context.clock.at()) {
            // If a crash loses this report, the transaction rolls back and the action is canceled.
            // So the caller need not wait, and the report shares the fsync of a later request.
            let job = context.job(Command::EndAction(end), ReplyTo::Nobody);
            context.queue.submit([job]);
            return Ok(Response::new(ended(false, false)));
        }
        let (about, failed) = ((Some(end.xid), None), end.end == ActionEnd::Failed);
        let take = |reply| match reply {
            Reply::Ok => Ok(ended(false, false)),
            Reply::Decided(..) => Ok(ended(true, false)),
            Reply::Refused(Rejection::AlreadyDecided(_)) => Ok(ended(true, true)),
            // Only a failure proves that a forgotten transaction has not committed.
            Reply::Refused(Rejection::Forgotten) if failed => Ok(ended(true, true)),
            other => Err(other),
        };
        let ended = context.execute_with(Command::EndAction(end), about, take);
        ended.await.map(Response::new).map_err(refused)
    }
}

/// Whether the work has ended before the decision and before its timeout, so that no cancel can
/// have overtaken it.
fn is_in_time(state: &State, end: &EndAction, now: Timestamp) -> bool {
    let undecided = state.transaction(end.xid);
    let undecided = undecided.filter(|transaction| transaction.decision().is_none());
    let action = undecided.and_then(|transaction| transaction.callback_action(end.branch));
    action.is_some_and(|action| now < action.runs_until)
}
