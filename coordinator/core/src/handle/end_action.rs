//! Records the end of a callback action's work, for which both a commit and a cancel wait.
//!
//! Most providers cannot void a request that they have not seen yet. If the cancel did not wait:
//!
//! 1. The service asks the provider to authorize a card, and the transaction times out.
//! 2. The cancel reaches the provider first, finds nothing to void, and succeeds.
//! 3. The authorization goes through, and nothing ever voids it.

use super::size;
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    callback_action::{ActionEnd, CallbackAction, EndAction},
    command::BranchDone,
    deadline::Timer,
    effect::Action,
    handle::Context,
    id::{Attempt, BranchId, Xid},
    limits::MAX_STEP_RESULT_BYTES,
    reply::{Decision, Rejection, Reply},
    status::BranchEvent,
};

impl Context<'_> {
    /// Replies with `Decided` if the transaction has rolled back, and with `AlreadyDecided` if the
    /// action's cancel may also have overtaken the work.
    pub(crate) fn end_action(&mut self, command: EndAction) -> Reply {
        self.try_end_action(command).unwrap_or_else(Reply::Refused)
    }

    fn try_end_action(&mut self, command: EndAction) -> Result<Reply, Rejection> {
        let (xid, id) = (command.xid, command.branch);
        let bytes = command.end.result().map_or(0, |result| result.len());
        size::check("an action's result", bytes, MAX_STEP_RESULT_BYTES)?;
        let transaction = &*self.known(xid)?;
        let branch = transaction.branch(id).ok_or(Rejection::BranchUnknown)?;
        if !transaction.is_callback_action(branch) {
            return Err(Rejection::BranchState("it is not an action with a URL"));
        }
        let action = transaction.callback_action(id);
        let is_reported = action.as_ref().is_some_and(|action| action.end.is_some());
        let reply = match transaction.decision() {
            None | Some(Decision::Commit) => Reply::Ok,
            Some(decision) if is_reported || action.is_some() && branch.attempt == Attempt(0) => {
                Reply::Decided(decision, transaction.reason.clone())
            }
            Some(decision) => return Err(Rejection::AlreadyDecided(decision)),
        };
        if let Some(action) = action.filter(|_| !is_reported) {
            self.store_end(xid, id, action, command.end)?;
        }
        Ok(reply)
    }

    fn store_end(
        &mut self,
        xid: Xid,
        id: BranchId,
        mut action: CallbackAction,
        end: ActionEnd,
    ) -> Result<(), Rejection> {
        let succeeded = end != ActionEnd::Failed;
        #[cfg(feature = "planted-bugs")]
        let succeeded = succeeded || planted::is(Bug::FailedActionCommits);
        action.end = Some(end);
        let branch = self.transaction_mut(xid).branch_mut(id);
        let branch = branch.ok_or(Rejection::BranchUnknown)?;
        // The result is accepted even if the payload memory is full, because the work is done.
        let before = core::mem::replace(&mut branch.payload, action.to_payload()).len();
        let (after, cancel_at) = (branch.payload.len(), branch.next_attempt_at);
        self.state.payload_bytes = self.state.payload_bytes - before as u64 + after as u64;
        if succeeded {
            self.try_done(&BranchDone { xid, branch: id })?;
        }
        if let Some(at) = cancel_at {
            self.state.deadlines.disarm(at, Timer::Attempt(xid, id));
            self.order_as(xid, id, Action::RollBack);
        }
        Ok(())
    }

    /// Refuses an agent's report about an action, which could let failed work commit.
    pub(super) fn refuse_callback_action(&self, xid: Xid, id: BranchId) -> Result<(), Rejection> {
        let transaction = self.state.transactions.get(xid);
        if transaction.is_some_and(|t| t.branch(id).is_some_and(|b| t.is_callback_action(b))) {
            Err(Rejection::BranchState(
                "it is an action with a URL, whose service reports its end with Actions.End",
            ))
        } else {
            Ok(())
        }
    }

    /// Postpones the first cancel of an action whose work may still be running. Returns whether it
    /// did.
    pub(super) fn postpone_cancel(&mut self, xid: Xid, id: BranchId) -> bool {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::CancelOvertakesAction) {
            return false;
        }
        let now = self.now();
        let transaction = self.transaction_mut(xid);
        let action = transaction.callback_action(id);
        let running = action.filter(|action| action.end.is_none() && now < action.runs_until);
        let Some((action, branch)) = running.zip(transaction.branch_mut(id)) else {
            return false;
        };
        branch.transition(BranchEvent::Order);
        branch.action = Action::RollBack;
        branch.next_attempt_at = Some(action.runs_until);
        let timer = Timer::Attempt(xid, id);
        self.state.deadlines.arm(action.runs_until, timer);
        true
    }
}
