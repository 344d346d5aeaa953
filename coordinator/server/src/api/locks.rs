//! Serves named locks and sequences to callers without a session.

use std::sync::Arc;

use accede_core::{
    Command, Commit, Decision, Rejection, RenewLock, Reply, RollBack, Transaction, Xid,
    limits::MAX_TIMEOUT_MS,
};
use accede_proto::v1::{
    BeginResponse, BeginUnderLockRequest, Empty, HeldLock, LockRequest, Numbers, TakeLock,
    TakeLockRequest, TakeNumbers, locks_server::Locks, sequences_server::Sequences,
};
use tonic::{Request, Response, Status};

use super::{local_worker::LocalWorker, proofs, refused};
use crate::{
    access::describe_client,
    context::ServerContext,
    limits::AWAIT_TAKE_MS,
    pipeline::{queue::Job, reply_to::ReplyTo},
    wire::convert::{self, services},
};

type Answered<T> = Result<Response<T>, Status>;

#[derive(Clone)]
pub(crate) struct LocksService {
    pub(crate) context: Arc<ServerContext>,
    pub(crate) worker: Arc<LocalWorker>,
}

/// Rolls back the transaction that represents a named lock if the caller is refused the lock, or
/// disconnects while waiting for it.
struct RollbackGuard<'a>(&'a ServerContext, Option<Xid>);

impl Drop for RollbackGuard<'_> {
    fn drop(&mut self) {
        let give_up = |xid| {
            Command::RollBack(RollBack {
                xid,
                detail: "the lock was not acquired".to_owned(),
            })
        };
        self.0.queue.submit(
            self.1
                .map(|xid| Job::Command(give_up(xid), ReplyTo::Nobody)),
        );
    }
}

impl LocksService {
    async fn begin_under(
        &self,
        client: &str,
        lock: Option<u64>,
        name: String,
        timeout_ms: u32,
        require_proof: bool,
    ) -> Result<Xid, Status> {
        let begin = |process, xid| {
            services::begin_under(
                convert::begin_parts(xid, name, timeout_ms, 0, process)?,
                lock,
            )
        };
        let begun = self.worker.begin_by(client, require_proof, begin).await;
        begun.map_err(refused)
    }

    async fn hold(&self, xid: Xid, command: Command) -> Answered<HeldLock> {
        match self.context.execute(command).await {
            Ok(Reply::LockHeld { token }) => Ok(Response::new(HeldLock {
                lock: xid.get(),
                token,
            })),
            other => Err(refused(services::refused(Some(xid), other))),
        }
    }
}

#[tonic::async_trait]
impl Locks for LocksService {
    async fn take(&self, request: Request<TakeLockRequest>) -> Answered<HeldLock> {
        let client = describe_client(&request);
        let TakeLockRequest {
            name,
            term_ms,
            wait_ms,
            shared,
            permits,
            under,
        } = request.into_inner();
        if !(1..=MAX_TIMEOUT_MS).contains(&term_ms) {
            return Err(Status::invalid_argument(format!(
                "term_ms is {term_ms}; set it to how many milliseconds the lock lasts without \
                 renewal, from 1 to {MAX_TIMEOUT_MS}"
            )));
        }
        let xid = self
            .begin_under(
                &client,
                (under != 0).then_some(under),
                name,
                AWAIT_TAKE_MS,
                true,
            )
            .await?;
        let mut guard = RollbackGuard(&self.context, Some(xid));
        let take = services::take_lock(
            TakeLock {
                xid: xid.get(),
                wait_ms,
                shared,
                permits,
            },
            term_ms,
        );
        let held = self.hold(xid, take.map_err(refused)?).await?;
        guard.1 = None;
        Ok(held)
    }

    async fn renew(&self, request: Request<LockRequest>) -> Answered<HeldLock> {
        let xid = convert::xid(request.get_ref().lock).map_err(refused)?;
        self.hold(xid, Command::RenewLock(RenewLock { xid })).await
    }

    async fn release(&self, request: Request<LockRequest>) -> Answered<Empty> {
        let xid = convert::xid(request.get_ref().lock).map_err(refused)?;
        // This read needs no read barrier, because a caller learns the id of a named lock only
        // after the lock is logged.
        let is_other = |known: &Transaction| known.token().is_none();
        if self
            .context
            .state
            .read()
            .transaction(xid)
            .is_some_and(is_other)
        {
            return Err(Status::invalid_argument(format!(
                "{xid} is a transaction, not an acquired lock; release the lock that Take \
                 returned, or end the transaction with Commit or RollBack"
            )));
        }
        let answer = match self.context.execute(Command::Commit(Commit { xid })).await {
            // A released lock is removed from the state immediately, so treat `Forgotten` as the
            // success of a repeated release.
            Ok(Reply::Decided(Decision::Commit, _) | Reply::Refused(Rejection::Forgotten)) => {
                return Ok(Response::new(Empty {}));
            }
            Ok(Reply::Decided(lost, _)) => Ok(Reply::Refused(Rejection::AlreadyDecided(lost))),
            other => other,
        };
        Err(refused(services::refused(Some(xid), answer)))
    }

    async fn begin(&self, request: Request<BeginUnderLockRequest>) -> Answered<BeginResponse> {
        let client = describe_client(&request);
        let BeginUnderLockRequest {
            lock,
            name,
            timeout_ms,
            require_proof,
        } = request.into_inner();
        let xid = self
            .begin_under(&client, Some(lock), name, timeout_ms, require_proof)
            .await?
            .get();
        Ok(Response::new(proofs::begun(&self.context, xid)))
    }
}

#[tonic::async_trait]
impl Sequences for LocksService {
    async fn take(&self, request: Request<TakeNumbers>) -> Answered<Numbers> {
        let command = services::take_numbers(request.into_inner()).map_err(refused)?;
        let take = |reply| match reply {
            Reply::Numbers { last } => Ok(Numbers { last }),
            other => Err(other),
        };
        self.context
            .execute_with(command, (None, None), take)
            .await
            .map(Response::new)
            .map_err(refused)
    }
}
