//! Removes a subscription and drops its pending messages.

use alloc::format;

use super::size;
use crate::{
    command::{RemoveSubscription, Repair, RepairVerb},
    effect::Effect,
    handle::Context,
    id::Xid,
    limits::MAX_DROPPED_KNOWN,
    reply::{Rejection, Reply},
    status::BranchEvent,
};

impl Context<'_> {
    pub(crate) fn remove_subscription(&mut self, command: &RemoveSubscription) -> Reply {
        match self.try_remove(command) {
            Ok(dropped) => Reply::SubscriptionRemoved { dropped },
            Err(rejection) => Reply::Refused(rejection),
        }
    }

    fn try_remove(&mut self, command: &RemoveSubscription) -> Result<u64, Rejection> {
        let missing = "removing a subscription requires an operator name and a reason";
        size::check_operator(&command.by, &command.reason, missing)?;
        let subscriptions = &mut self.state.subscriptions;
        let topic = subscriptions.topic_of(&command.name).cloned();
        let removed = topic.and_then(|topic| subscriptions.remove(&topic, &command.name));
        let waiting = removed.ok_or(Rejection::SubscriptionUnknown)?.waiting;
        for (at, xid) in waiting.iter().enumerate() {
            self.drop_delivery(*xid, command, at < MAX_DROPPED_KNOWN);
        }
        // No agent uses the resource name of a subscription that delivers to a URL, so free the
        // name together with the subscription.
        let url = self.state.subscriptions.urls.remove(&command.name);
        if url.is_some() && self.state.needs(&command.name).is_none() {
            self.state.actions.remove(&command.name);
        }
        Ok(waiting.len() as u64)
    }

    /// Drops one delivery. With `keep_record`, this is recorded as a repair, so the message's
    /// transaction is retained after it ends.
    fn drop_delivery(&mut self, xid: Xid, command: &RemoveSubscription, keep_record: bool) {
        let Some(branch) = self.transaction_mut(xid).delivery_to(&command.name) else {
            return;
        };
        if keep_record {
            let repair = Repair {
                xid,
                branch: Some(branch),
                verb: RepairVerb::Skip,
                by: command.by.clone(),
                reason: format!("subscription removed: {}", command.reason),
            };
            self.record(&repair, branch);
        }
        self.effects.push(Effect::DropOrder { xid, branch });
        self.close_branch(xid, branch, BranchEvent::Drop);
    }
}
