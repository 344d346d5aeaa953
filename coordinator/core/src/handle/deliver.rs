//! Updates a subscription when a delivery fails or ends.

#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    handle::Context,
    id::{BranchId, Xid},
    limits::RETRY_BUDGET,
    mode::Mode,
    status::BranchStatus,
};

impl Context<'_> {
    /// Returns how many failed attempts the branch may have before it becomes stuck. Returns `None`
    /// if this failure does not count: the branch is a DTM callback, or delivers a message to a
    /// subscriber that is down.
    ///
    /// A message's first failure counts, and may be the start of an outage. Its later failures
    /// count only once another message has been delivered, which shows that the subscriber works.
    pub(super) fn retry_budget(&mut self, xid: Xid, id: BranchId) -> Option<u32> {
        let state = &mut *self.state;
        let tolerates_outages = state.tolerates_outages();
        let transaction = state.transactions.get(xid)?;
        let branch = transaction.branch(id)?;
        // Services written for DTM expect to be called until they succeed.
        if tolerates_outages && transaction.keyed.is_some() && branch.agent.0 == 0 {
            return None;
        }
        let subscription = state
            .subscriptions
            .get_mut(&transaction.name, &branch.resource);
        let Some(subscription) =
            subscription.filter(|_| tolerates_outages && branch.mode == Mode::Message)
        else {
            return Some(RETRY_BUDGET);
        };
        let is_first = branch.failures == 0;
        subscription.in_outage |= is_first;
        (is_first || !subscription.in_outage).then(|| subscription.settings.retry_budget())
    }

    /// Removes an ended delivery from its subscription's backlog, and orders the next message with
    /// the same key. Does nothing for other branches.
    pub(super) fn leave_subscription(&mut self, xid: Xid, id: BranchId) {
        let state = &mut *self.state;
        let Some(transaction) = state.transactions.get(xid) else {
            return;
        };
        let branch = transaction.branch(id);
        let Some(branch) = branch.filter(|branch| branch.mode == Mode::Message) else {
            return;
        };
        let (name, bytes) = (&branch.resource, branch.payload.len() as u64);
        state.subscriptions.waiting -= 1;
        state.subscriptions.waiting_bytes -= bytes;
        // If an operator is removing the subscription, the lookup finds nothing, and no further
        // message is delivered.
        let subscription = state.subscriptions.get_mut(&transaction.name, name);
        let Some(subscription) = subscription else {
            return;
        };
        match branch.status {
            BranchStatus::Finished => subscription.delivered += 1,
            #[cfg(feature = "planted-bugs")]
            _ if planted::is(Bug::StuckMessageDropped) => {}
            _ => subscription.dropped += 1,
        }
        let next = subscription.leave(xid, transaction.message_key.as_ref(), bytes);
        subscription.in_outage &=
            branch.status != BranchStatus::Finished && subscription.waiting() > 0;
        let next = next.and_then(|xid| state.transactions.get(xid));
        if let Some((xid, id)) = next.and_then(|next| Some((next.xid, next.delivery_to(name)?))) {
            self.order(xid, id);
        }
    }
}
