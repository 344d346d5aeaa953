//! Registers a held branch, or finds out who holds it.

use std::time::Duration;

use accede_link::session::SessionError;
use accede_proto::v1::{
    Decision, HoldBranch, Holder, branch_event::Body as EventBody,
    branch_request::Body as RequestBody, refusal::Code,
};
use tokio::time::sleep;

use super::{SessionRegistrar, refused, unexpected};
use crate::{
    agent::limits::HOLD_RETRY,
    clock,
    registrar::{
        RefusalCode, Refused,
        held::{Hold, HoldRequest, Holding},
    },
};

impl SessionRegistrar {
    pub(super) async fn hold_branch(&self, request: HoldRequest) -> Result<Hold<Holding>, Refused> {
        let started = clock::now();
        let left = || request.wait_limit.saturating_sub(clock::now() - started);
        let [mut pause, longest] = HOLD_RETRY;
        loop {
            if let Some(hold) = self.try_hold(&request, left()).await? {
                return Ok(hold);
            }
            if left() < pause {
                let HoldRequest {
                    xid, wait_limit, ..
                } = request;
                return Err(Refused::new(
                    RefusalCode::AlreadyDecided,
                    format!(
                        "transaction {xid} accepts no more work, and its commit has not finished \
                         within {wait_limit:?}; run `accede tx why {xid}`"
                    ),
                ));
            }
            sleep(pause).await;
            pause = longest.min(pause * 2);
        }
    }

    /// Asks the coordinator once. Returns `None` while the transaction is being committed.
    async fn try_hold(
        &self,
        request: &HoldRequest,
        wait_limit: Duration,
    ) -> Result<Option<Hold<Holding>>, Refused> {
        let (xid, resource) = (request.xid, &request.resource);
        let registering = self.own_resource(resource)?.held.register(xid);
        let body = |id, _| {
            RequestBody::Hold(HoldBranch {
                xid: xid.as_u64(),
                request: Some(id),
                resource: resource.as_ref().to_owned(),
                commits_last: request.commits_last,
                holder: Some(Holder {
                    data: request.holder.clone(),
                }),
            })
        };
        let sent = clock::now();
        let (held, withdrawal) = match self.exchange(Some(xid), resource, wait_limit, body).await? {
            Ok((EventBody::Held(held), withdrawal)) => (held, withdrawal),
            Ok((other, _)) => return Err(unexpected(&other)),
            Err(error) => return not_held(&error),
        };
        if let Some(holder) = held.holder {
            withdrawal.disarm();
            return Ok(Some(Hold::Elsewhere(holder.data)));
        }
        self.keep(xid, held.branch, withdrawal);
        Ok(Some(Hold::Here(registering.held(&held, sent))))
    }
}

fn not_held(error: &SessionError) -> Result<Option<Hold<Holding>>, Refused> {
    let SessionError::Refused(refusal) = error else {
        return Err(refused(error));
    };
    match (refusal.code(), refusal.decision()) {
        (Code::AlreadyDecided, Decision::Unspecified) => Ok(None),
        (Code::AlreadyDecided, Decision::Commit) => Ok(Some(Hold::Committed)),
        _ => Err(refused(error)),
    }
}
