//! The API with which a called service asks whether it may run a request.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
};

use accede_core::{
    Command, Reply, RollBack, Xid,
    calls::{self, Admission},
    limits::{MAX_CALLS, MAX_CALLS_IN_ALL, MAX_NAME_BYTES},
};
use accede_proto::{
    retryable::NEW_LEADER,
    v1::{
        CallAttempt, CallPermission, CheckedProof, ProofCheck, ReleasedCall, calls_server::Calls,
    },
};
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use super::{proofs, refused};
use crate::{
    clock,
    context::ServerContext,
    limits::{BEGIN_PAUSE, CALL_PAUSE, CALL_WAIT},
    wire::{
        convert::{self, Checked},
        refusal,
        submit_error::SubmitError,
    },
};

pub(super) struct CallsService(pub(super) Arc<ServerContext>);

#[tonic::async_trait]
impl Calls for CallsService {
    async fn check_proof(
        &self,
        request: Request<ProofCheck>,
    ) -> Result<Response<CheckedProof>, Status> {
        let checked = proofs::check(&self.0, request.get_ref()).await;
        checked.map(Response::new).map_err(refused)
    }

    async fn start(
        &self,
        request: Request<CallAttempt>,
    ) -> Result<Response<CallPermission>, Status> {
        let reason = self.obstacle(request.get_ref()).await.map_err(refused)?;
        Ok(Response::new(CallPermission {
            granted: reason.is_none(),
            reason: reason.unwrap_or_default(),
        }))
    }

    async fn release(
        &self,
        request: Request<CallAttempt>,
    ) -> Result<Response<ReleasedCall>, Status> {
        let ended = attempt(request.get_ref()).map_err(refused)?;
        let released = self.0.with_calls(|calls| calls.release(ended)) == Some(true);
        Ok(Response::new(ReleasedCall { released }))
    }
}

fn attempt(wire: &CallAttempt) -> Checked<calls::CallAttempt> {
    if wire.call.is_empty() {
        return Err(refusal::invalid("call is empty; send the value of x-accede-call").into());
    }
    let mut hasher = DefaultHasher::new();
    (&wire.call, &wire.target).hash(&mut hasher);
    Ok(calls::CallAttempt {
        xid: convert::xid(wire.xid)?,
        call: hasher.finish(),
        attempt: wire.attempt,
    })
}

impl CallsService {
    /// Returns why the attempt must not run, after any rollback that this calls for.
    async fn obstacle(&self, wire: &CallAttempt) -> Checked<Option<String>> {
        let asking = attempt(wire)?;
        let target = &wire.target[..wire.target.floor_char_boundary(MAX_NAME_BYTES)];
        let reason = match self.admission(asking).await? {
            Admission::Granted => return Ok(None),
            Admission::Ended => {
                return Ok(Some(format!(
                    "{target} came after its transaction had ended"
                )));
            }
            Admission::NotBegun => {
                return Ok(Some(format!(
                    "the coordinator does not know the transaction of {target}; check that the \
                     caller and this service have the same ACCEDE_COORDINATOR"
                )));
            }
            Admission::Taken => format!(
                "the call {target} was repeated, and its earlier attempt may have written; a \
                 gateway or an HTTP library has probably retried it"
            ),
            Admission::Inherited => NEW_LEADER.to_owned(),
            Admission::TooMany => format!(
                "{target} exceeds the limit of {MAX_CALLS} calls in one transaction, or of \
                 {MAX_CALLS_IN_ALL} in all; split the work"
            ),
        };
        self.roll_back(asking.xid, &reason).await?;
        Ok(Some(reason))
    }

    /// Asks until the answer is final. A release is sent after the response, so a retry can overtake
    /// it, just as a call can overtake its begin.
    async fn admission(&self, asking: calls::CallAttempt) -> Checked<Admission> {
        let (context, until) = (&self.0, clock::now() + CALL_WAIT);
        let mut pause = BEGIN_PAUSE / 8;
        loop {
            let admission = {
                let state = context.state.read();
                // A deposed leader may already have applied its successor's entries.
                let is_own = context.leader_epoch() == Some(state.epoch());
                context.with_calls(|calls| is_own.then(|| calls.start(&state, asking)))
            };
            match admission.flatten() {
                None => return Err(refusal::of_submit_error(&SubmitError::NotLeader).into()),
                Some(Admission::Taken | Admission::NotBegun) if clock::now() < until => {
                    sleep(pause).await;
                    pause = CALL_PAUSE.min(pause * 2);
                }
                Some(admission) => return Ok(admission),
            }
        }
    }

    async fn roll_back(&self, xid: Xid, reason: &str) -> Checked<()> {
        tracing::info!(%xid, reason, "refused a call");
        let detail = reason.to_owned();
        let take = |reply| match reply {
            Reply::Decided(..) => Ok(()),
            other => Err(other),
        };
        let command = Command::RollBack(RollBack { xid, detail });
        self.0.execute_with(command, (Some(xid), None), take).await
    }
}
