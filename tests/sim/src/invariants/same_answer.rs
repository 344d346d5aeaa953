//! The same request id gets an identical response while its transaction is open, and no two
//! requests get the same branch.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{BranchId, Command, Rejection, Reply, RequestId, Xid};

use super::Invariant;
use crate::oracle::{Facts, Observation, request_answers};

#[derive(Clone, Debug, PartialEq, Eq)]
enum StoredResponse {
    Registered(BranchId, u32),
    LocksFree,
    Refused(Rejection),
}

#[derive(Default)]
pub(super) struct SameAnswer {
    responses: BTreeMap<(Xid, RequestId), StoredResponse>,
    branches: BTreeMap<(Xid, BranchId), RequestId>,
    /// Requests that their agents withdrew. The response to these may change.
    withdrawn: BTreeSet<(Xid, RequestId)>,
}

fn stored_response(reply: &Reply) -> Option<StoredResponse> {
    match reply {
        Reply::Registered {
            branch, give_up_ms, ..
        } => Some(StoredResponse::Registered(*branch, *give_up_ms)),
        Reply::LocksFree => Some(StoredResponse::LocksFree),
        // The coordinator does not remember the rejections below, so a retry may get another
        // response.
        Reply::Refused(
            Rejection::NotBegun
            | Rejection::Forgotten
            | Rejection::AlreadyDecided(_)
            | Rejection::TooManyWaiting { .. }
            | Rejection::TooManyBranches { .. },
        ) => None,
        Reply::Refused(rejection) => Some(StoredResponse::Refused(rejection.clone())),
        _ => None,
    }
}

impl Invariant for SameAnswer {
    fn name(&self) -> &'static str {
        "same_answer"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(step) = observation else {
            return Ok(());
        };
        if let Command::WithdrawBranch(withdraw) = step.command {
            self.withdrawn.insert((withdraw.xid, withdraw.request));
        }
        for (xid, request, reply) in request_answers(step) {
            let Some(now) = stored_response(reply) else {
                continue;
            };
            if let StoredResponse::Registered(branch, _) = now {
                let owner = *self.branches.entry((xid, branch)).or_insert(request);
                if owner != request {
                    return Err(format!(
                        "{xid}: branch {} was given to {owner:?} and to {request:?}",
                        branch.0
                    ));
                }
            }
            let before = self
                .responses
                .entry((xid, request))
                .or_insert_with(|| now.clone());
            if *before != now && !self.withdrawn.contains(&(xid, request)) {
                return Err(format!(
                    "{xid}: {request:?} received {before:?}, but its retry received {now:?}"
                ));
            }
        }
        Ok(())
    }
}
