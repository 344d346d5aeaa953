//! The gRPC service for resource managers.

use std::sync::Arc;

use accede_core::{Command, Reply, Xid};
use accede_proto::v1::{
    BranchBlocked, BranchDone, BranchDoomed, BranchEvent, BranchRequest, BranchWithdrawn,
    CheckRowLocks, Empty, LocksFree, RegisterBranch, Registered, branches_server::Branches,
};
use tonic::{Request, Response, Status, Streaming};

use super::{branches_session, refused, transactions_session::shutting_down};
use crate::{
    access::Caller,
    context::ServerContext,
    wire::{
        convert,
        output::{Output, OutputStream},
    },
};

/// The `Branches` service.
pub(crate) struct BranchesService {
    context: Arc<ServerContext>,
}

impl BranchesService {
    pub(crate) fn new(context: Arc<ServerContext>) -> Self {
        Self { context }
    }

    async fn note(&self, xid: Xid, command: Command) -> Result<Response<Empty>, Status> {
        let take = |reply| match reply {
            Reply::Ok => Ok(Empty {}),
            other => Err(other),
        };
        let noted = self
            .context
            .execute_with(command, (Some(xid), None), take)
            .await;
        noted.map(Response::new).map_err(refused)
    }
}

pub(super) fn may_serve<T>(request: &Request<T>, resource: &str) -> Result<(), Status> {
    Caller::of(request)
        .serves(resource)
        .map_err(|refusal| Status::permission_denied(refusal.message))
}

#[tonic::async_trait]
impl Branches for BranchesService {
    type SessionStream = OutputStream<BranchEvent>;

    async fn session(
        &self,
        request: Request<Streaming<BranchRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        if self.context.end_sessions.is_cancelled() {
            return Err(shutting_down());
        }
        let output = Output::new();
        let stream = OutputStream::new(Arc::clone(&output));
        let context = Arc::clone(&self.context);
        let presence = context.processes.note_session(&request, "agent");
        let caller = Caller::of(&request);
        let session = branches_session::run(context, caller, request.into_inner(), output);
        tokio::spawn(async move {
            let _presence = presence;
            session.await;
        });
        Ok(Response::new(stream))
    }

    async fn register(
        &self,
        request: Request<RegisterBranch>,
    ) -> Result<Response<Registered>, Status> {
        may_serve(&request, &request.get_ref().resource)?;
        let wire = request.into_inner();
        let resource = convert::resource(&wire.resource).map_err(refused)?;
        let agent = convert::process(wire.agent).map_err(refused)?;
        let join = convert::register(&wire, agent, resource).map_err(refused)?;
        let take = |reply| match reply {
            Reply::Registered {
                branch,
                give_up_ms,
                keep_open,
            } => Ok(convert::registered(branch, give_up_ms, keep_open)),
            other => Err(other),
        };
        let about = (Some(join.xid), Some(wire.resource.as_str()));
        let command = Command::RegisterBranch(join);
        let joined = self.context.execute_with(command, about, take).await;
        joined.map(Response::new).map_err(refused)
    }

    async fn check_locks(
        &self,
        request: Request<CheckRowLocks>,
    ) -> Result<Response<LocksFree>, Status> {
        may_serve(&request, &request.get_ref().resource)?;
        let wire = request.into_inner();
        let resource = convert::resource(&wire.resource).map_err(refused)?;
        let check = convert::check_locks(&wire, resource).map_err(refused)?;
        let take = |reply| match reply {
            Reply::LocksFree => Ok(LocksFree {}),
            other => Err(other),
        };
        let about = (Some(check.xid), Some(wire.resource.as_str()));
        let free = self
            .context
            .execute_with(Command::CheckLocks(check), about, take)
            .await;
        free.map(Response::new).map_err(refused)
    }

    async fn done(&self, request: Request<BranchDone>) -> Result<Response<Empty>, Status> {
        let caller = Caller::of(&request);
        let done = convert::done(request.into_inner()).map_err(refused)?;
        let served = caller.serves_branch(&self.context.state, done.xid, done.branch);
        served.map_err(|refusal| Status::permission_denied(refusal.message))?;
        self.note(done.xid, Command::BranchDone(done)).await
    }

    async fn withdraw(&self, request: Request<BranchWithdrawn>) -> Result<Response<Empty>, Status> {
        may_serve(&request, &request.get_ref().resource)?;
        let withdraw = convert::withdrawn(&request.into_inner()).map_err(refused)?;
        self.note(withdraw.xid, Command::WithdrawBranch(withdraw))
            .await
    }

    async fn blocked(&self, request: Request<BranchBlocked>) -> Result<Response<Empty>, Status> {
        let blocked = convert::blocked(request.into_inner()).map_err(refused)?;
        // Skip logging the "blocked" report if no lock request waits for this transaction. Only the
        // leader can tell that reliably.
        if self.context.leader_epoch().is_some() && !self.context.note_blocked(blocked) {
            return Ok(Response::new(Empty {}));
        }
        self.note(blocked.xid, Command::Blocked(blocked)).await
    }

    async fn doom(&self, request: Request<BranchDoomed>) -> Result<Response<Empty>, Status> {
        let doom = convert::doomed(request.into_inner()).map_err(refused)?;
        self.note(doom.xid, Command::DoomBranch(doom)).await
    }
}
