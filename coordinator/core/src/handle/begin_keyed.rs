//! Creates a transaction with its caller's key, its branches and its saga plan in one command, so
//! that a crash leaves all of them or none.

use alloc::{boxed::Box, format, vec::Vec};

use super::{add_branch, size, start_saga};
use crate::{
    command::{Begin, Commit, StartSaga},
    handle::Context,
    id::{RequestId, Xid},
    keyed::BeginKeyed,
    limits::{MAX_BRANCHES, MAX_PAYLOAD_BYTES, MAX_PLAN_BYTES, MAX_TEXT_BYTES, NO_TIMEOUT_MS},
    reply::{Rejection, Reply, RollBackReason},
    saga::StepPlan,
};

impl Context<'_> {
    pub(crate) fn begin_keyed(&mut self, command: BeginKeyed) -> Reply {
        self.try_begin_keyed(command)
            .map_or_else(Reply::Refused, |()| Reply::Ok)
    }

    fn try_begin_keyed(&mut self, command: BeginKeyed) -> Result<(), Rejection> {
        if self.state.transaction_by_key(&command.keyed.key).is_some() {
            return Ok(());
        }
        self.state
            .check_payload_capacity(checked_bytes(&command)? as u64)?;
        let BeginKeyed {
            process,
            xid,
            name,
            timeout_ms,
            keyed,
            branches,
            plan,
        } = command;
        let begin = Begin {
            process,
            xid,
            name,
            timeout_ms: 1,
            parent: None,
        };
        if !self.admit_begin(&begin)? {
            return Err(Rejection::DifferentContent);
        }
        self.state.payload_bytes += keyed.options.len() as u64;
        self.open(&begin, timeout_ms.min(NO_TIMEOUT_MS), Some(Box::new(keyed)));
        for branch in branches {
            let id = self.push_callback_branch(xid, branch);
            self.mark_callback_done(xid, id);
        }
        if let Some(steps) = plan {
            self.commit_after(
                xid,
                RequestId {
                    process,
                    sequence: 0,
                },
                steps,
            );
        }
        self.unpark(xid);
        Ok(())
    }

    fn commit_after(&mut self, xid: Xid, request: RequestId, steps: Vec<StepPlan>) {
        let reply = if steps.is_empty() {
            self.commit(&Commit { xid })
        } else {
            self.start_saga(StartSaga {
                xid,
                request,
                steps,
                commit_when_done: true,
            })
        };
        // The saga plan was validated earlier. If that validation ever misses something, roll back,
        // so that the transaction cannot commit without its plan.
        if let Reply::Refused(rejection) = reply {
            self.decide_roll_back(xid, RollBackReason::Requested(format!("{rejection:?}")));
        }
    }
}

pub(super) fn check_options_size(options: &[u8]) -> Result<(), Rejection> {
    let what = "the size of a transaction's callback headers";
    size::check(what, options.len(), MAX_PAYLOAD_BYTES)
}

/// Checks the command against the limits, and returns the total size of its payloads in bytes.
fn checked_bytes(
    BeginKeyed {
        keyed,
        branches,
        plan,
        ..
    }: &BeginKeyed,
) -> Result<usize, Rejection> {
    let steps = plan.as_deref().unwrap_or_default();
    size::check("a transaction's key", keyed.key.len(), MAX_TEXT_BYTES)?;
    check_options_size(&keyed.options)?;
    size::check(
        "the number of branches",
        branches.len() + steps.len(),
        MAX_BRANCHES,
    )?;
    branches.iter().try_for_each(add_branch::validate)?;
    if !steps.is_empty() {
        start_saga::validate(steps)?;
    }
    if steps.iter().any(|step| !step.callback) {
        return Err(Rejection::Malformed(
            "the steps of a transaction with a key must be callbacks",
        ));
    }
    let payloads = branches.iter().map(|branch| branch.payload.len());
    let bytes = payloads
        .chain(steps.iter().map(|step| step.input.len()))
        .sum();
    size::check(
        "the total size of a transaction's payloads",
        bytes,
        MAX_PLAN_BYTES,
    )?;
    Ok(bytes + keyed.options.len())
}
