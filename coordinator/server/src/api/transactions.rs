//! The gRPC services for transaction managers.

use std::sync::Arc;

use accede_core::{Command, Commit, Reply, Xid};
use accede_proto::TRACEPARENT;
use accede_proto::v1::{
    BeginRequest, BeginResponse, Claim, ClaimKey, CommitRequest, CommitWithResult, Decision,
    GetOutcomeRequest, Outcome, RollBackRequest, SagaOutcome, StartSagaRequest, TransactionEvent,
    TransactionRequest, keys_server::Keys, transactions_server::Transactions,
};
use tonic::{Request, Response, Status, Streaming};

use super::{
    early_begins::EarlyBegins, held, local_worker::LocalWorker, proofs, refused,
    transactions_session,
};
use crate::{
    access::describe_client,
    clock,
    cluster::route,
    context::ServerContext,
    pipeline::reply_to::ReplyTo,
    telemetry::metrics::Timed,
    wire::{
        convert::{self, services},
        output::{Output, OutputStream},
        refusal,
    },
};

/// The `Transactions` and `Keys` services.
#[derive(Clone)]
pub(crate) struct TransactionsService {
    context: Arc<ServerContext>,
    local_worker: Arc<LocalWorker>,
    early_begins: Arc<EarlyBegins>,
}

impl TransactionsService {
    pub(crate) fn new(context: Arc<ServerContext>, local_worker: Arc<LocalWorker>) -> Self {
        Self {
            early_begins: EarlyBegins::new(&context),
            context,
            local_worker,
        }
    }

    async fn decide(&self, xid: Xid, command: Command) -> Result<Response<Outcome>, Status> {
        let take = |reply| match reply {
            Reply::Decided(decision, reason) => {
                Ok(convert::decided(xid, decision, reason.as_ref()))
            }
            other => convert::lost_begin(&self.context.state.read(), xid).ok_or(other),
        };
        let decided = self
            .context
            .execute_with(command, (Some(xid), None), take)
            .await;
        let outcome = held::finished(&self.context, xid, decided.map_err(refused)?).await;
        Ok(Response::new(self.context.victims.mark(outcome)))
    }

    async fn timed_commit(&self, xid: Xid, commit: Command) -> Result<Response<Outcome>, Status> {
        let asked = clock::now();
        let outcome = self.decide(xid, commit).await?;
        let times = &self.context.metrics.times;
        times.record(Timed::Commit, clock::now() - asked);
        Ok(outcome)
    }
}

#[tonic::async_trait]
impl Transactions for TransactionsService {
    type SessionStream = OutputStream<TransactionEvent>;

    async fn session(
        &self,
        request: Request<Streaming<TransactionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        if self.context.end_sessions.is_cancelled() {
            return Err(transactions_session::shutting_down());
        }
        let output = Output::new();
        let stream = OutputStream::new(Arc::clone(&output));
        let context = Arc::clone(&self.context);
        tokio::spawn(transactions_session::run(context, request, output));
        Ok(Response::new(stream))
    }

    async fn begin(
        &self,
        request: Request<BeginRequest>,
    ) -> Result<Response<BeginResponse>, Status> {
        self.context.processes.note_begin(&request);
        let client = describe_client(&request);
        let is_early = self.early_begins.serves(&request);
        let (headers, _, begin) = request.into_parts();
        let xid = if is_early {
            self.early_begins.begin(&client, begin).await
        } else {
            self.local_worker.begin(&client, begin).await
        };
        let xid = xid.map_err(refused)?.get();
        let caller = headers
            .get(TRACEPARENT)
            .and_then(|value| value.to_str().ok());
        if let Some(trace) = caller.and_then(|caller| self.context.trace(xid, caller)) {
            self.context
                .queue
                .submit([self.context.job(trace, ReplyTo::Nobody)]);
        }
        Ok(Response::new(proofs::begun(&self.context, xid)))
    }

    async fn commit(&self, request: Request<CommitRequest>) -> Result<Response<Outcome>, Status> {
        let xid = convert::xid(request.into_inner().xid).map_err(refused)?;
        self.timed_commit(xid, Command::Commit(Commit { xid }))
            .await
    }

    async fn roll_back(
        &self,
        request: Request<RollBackRequest>,
    ) -> Result<Response<Outcome>, Status> {
        let command = convert::roll_back(request.into_inner()).map_err(refused)?;
        self.decide(command.xid, self.context.lock_waits.roll_back(command))
            .await
    }

    async fn start_saga(
        &self,
        request: Request<StartSagaRequest>,
    ) -> Result<Response<SagaOutcome>, Status> {
        let command = self.context.saga(request.into_inner()).map_err(refused)?;
        let xid = command.xid;
        let take = |reply| convert::saga::ended(xid, reply);
        let command = Command::StartSaga(command);
        let ended = self
            .context
            .execute_with(command, (Some(xid), None), take)
            .await;
        let ended = ended.map_err(refused)?;
        if ended.decision() != Decision::Unspecified {
            held::wait(&self.context, xid).await;
        }
        Ok(Response::new(ended))
    }

    async fn get_outcome(
        &self,
        request: Request<GetOutcomeRequest>,
    ) -> Result<Response<Outcome>, Status> {
        let is_local = route::is_local(&request);
        let xid = convert::xid(request.into_inner().xid).map_err(refused)?;
        let outcome = self
            .context
            .read_as_asked(is_local, move |state| convert::outcome(state, xid))
            .await;
        outcome
            .unwrap_or_else(|error| Err(refusal::of_submit_error(&error)))
            .map(|outcome| Response::new(self.context.victims.mark(outcome)))
            .map_err(|refusal| refusal::status(&refusal))
    }
}

#[tonic::async_trait]
impl Keys for TransactionsService {
    async fn claim(&self, request: Request<ClaimKey>) -> Result<Response<Claim>, Status> {
        let command = services::claim_key(request.into_inner()).map_err(refused)?;
        let about = (command.xid(), None);
        let take = |reply| match reply {
            Reply::Claimed(claim) => Ok(services::claim(&claim)),
            other => Err(other),
        };
        let claimed = self.context.execute_with(command, about, take).await;
        claimed.map(Response::new).map_err(refused)
    }

    async fn commit(
        &self,
        request: Request<CommitWithResult>,
    ) -> Result<Response<Outcome>, Status> {
        let commit = services::commit_with_result(request.get_ref()).map_err(refused)?;
        self.timed_commit(commit.xid, Command::CommitWithResult(commit))
            .await
    }
}
