//! Registers a held branch, unless the transaction already has one on the resource.

use alloc::vec::Vec;

use super::{same_request::digest, size};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    command::{Command, RegisterBranch},
    handle::Context,
    held::{Held, HoldBranch},
    id::{BranchId, Xid},
    limits::MAX_HOLDER_BYTES,
    mode::Mode,
    payload::Payload,
    reply::{Decision, Rejection, Reply, Whereabouts},
    row_lock::LockRequest,
    transaction::{Answer, Request, Transaction},
};

impl Context<'_> {
    pub(crate) fn hold_branch(&mut self, command: HoldBranch) -> Reply {
        self.try_hold(command).unwrap_or_else(Reply::Refused)
    }

    fn try_hold(&mut self, command: HoldBranch) -> Result<Reply, Rejection> {
        let (xid, request) = (command.xid, command.request);
        size::name("a resource's name", &command.resource)?;
        size::check("a holder", command.holder.len(), MAX_HOLDER_BYTES)?;
        if !self.state.holds_branches() {
            return Err(Rejection::Malformed(
                "this cluster's format level is too low for held sessions; finish upgrading its \
                 members",
            ));
        }
        if self.state.whereabouts(xid) == Whereabouts::NotBegun {
            return Ok(self.park(xid, request, Command::HoldBranch(command)));
        }
        let bytes = command.holder.len() as u64;
        let capacity_check = self.state.check_payload_capacity(bytes);
        let transaction = &*self.known(xid)?;
        check_decision(transaction, &command)?;
        let is_new = transaction.request(request).is_none();
        if is_new {
            if let Some(branch) = find_held(transaction, &command)? {
                return self.refer_to_holder(&command, branch);
            }
            capacity_check?;
        }
        let (branch, give_up_ms) = match self.request_locks(registration(&command)) {
            Reply::Registered {
                branch, give_up_ms, ..
            } => (branch, give_up_ms),
            other => return Ok(other),
        };
        let held = Held {
            branch,
            commits_last: command.commits_last,
            holder: command.holder,
        };
        if is_new {
            self.state.payload_bytes += bytes;
            self.keep_open(xid, branch);
            let transaction = self.transaction_mut(xid);
            let earlier = core::mem::take(&mut transaction.held).into_iter();
            transaction.held = earlier.chain([held.clone()]).collect();
        }
        let transaction = self.transaction_mut(xid);
        match transaction.held.iter().position(|known| *known == held) {
            Some(place) => Ok(Reply::Held {
                branch,
                give_up_ms,
                holds_elsewhere: has_other_resource(transaction, place, branch),
            }),
            None => Err(Rejection::DifferentContent),
        }
    }

    /// Replies with the holder of an existing branch. The reply is remembered, so that a late
    /// duplicate does not register a branch that nobody holds.
    fn refer_to_holder(
        &mut self,
        command: &HoldBranch,
        branch: BranchId,
    ) -> Result<Reply, Rejection> {
        let limit = self.state.branch_limit();
        let transaction = self.transaction_mut(command.xid);
        if let Some(limit) = limit.requests_reached(transaction) {
            return Err(Rejection::TooManyBranches { limit });
        }
        transaction.requests.push(Request {
            id: command.request,
            content: digest(&registration(command)),
            answer: Answer::HeldElsewhere(branch),
        });
        Ok(Reply::HeldElsewhere(transaction.holder_of(branch)))
    }

    /// Frees the holders of a decided transaction, which nobody needs to reach anymore.
    pub(super) fn drop_holders(&mut self, xid: Xid) {
        let all = self.transaction_mut(xid).held.iter_mut();
        let bytes: usize = all
            .map(|held| core::mem::take(&mut held.holder).len())
            .sum();
        self.state.payload_bytes -= bytes as u64;
    }
}

/// Refuses even a retry once the transaction is decided: the branch may have ended without its
/// agent, which would then wait for an order in vain.
fn check_decision(transaction: &Transaction, command: &HoldBranch) -> Result<(), Rejection> {
    let mut held = transaction.unfinished_held();
    match transaction.decision() {
        None => Ok(()),
        // A caller that learns of the commit goes on to read, so its rows must be visible first.
        Some(Decision::Commit) if held.any(|(_, b)| b.resource == command.resource) => {
            Err(Rejection::CommitAsked)
        }
        Some(decision) => Err(Rejection::AlreadyDecided(decision)),
    }
}

/// Returns the transaction's held branch on the resource, or `None` if a new one may join.
fn find_held(
    transaction: &Transaction,
    command: &HoldBranch,
) -> Result<Option<BranchId>, Rejection> {
    if transaction.commit_asked() {
        return Err(Rejection::CommitAsked);
    }
    let same = transaction
        .unfinished_held()
        .find(|(_, branch)| branch.resource == command.resource);
    #[cfg(feature = "planted-bugs")]
    let same = same.filter(|_| !planted::is(Bug::HeldTwice));
    if let Some((held, _)) = same {
        return Ok(Some(held.branch));
    }
    let mut held = transaction.unfinished_held();
    match held.find(|(held, _)| held.commits_last && command.commits_last) {
        Some((_, first)) => Err(Rejection::OtherCommitsLast {
            resource: first.resource.clone(),
        }),
        None => Ok(None),
    }
}

/// Returns whether an earlier held branch is on another resource. Later ones are ignored, so that a
/// retry gets the same reply.
fn has_other_resource(transaction: &Transaction, place: usize, id: BranchId) -> bool {
    let resource = |id| transaction.branch(id).map(|branch| &branch.resource);
    let mut earlier = transaction.held[..place].iter();
    earlier.any(|held| resource(held.branch) != resource(id))
}

/// A held branch joins like an XA branch without row locks, so it never waits in a queue.
fn registration(command: &HoldBranch) -> LockRequest {
    let register = RegisterBranch {
        xid: command.xid,
        request: command.request,
        agent: command.agent,
        resource: command.resource.clone(),
        mode: Mode::Xa,
        locks: Vec::new(),
        payload: Payload::default(),
        wait_limit_ms: 0,
        holds_local_locks: false,
        can_keep_open: false,
    };
    LockRequest::Register(register, None)
}
