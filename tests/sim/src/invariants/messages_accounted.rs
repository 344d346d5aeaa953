//! No message disappears: each one accepted for a subscription is delivered, dropped by an
//! operator, or still waiting.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct MessagesAccounted;

impl Invariant for MessagesAccounted {
    fn name(&self) -> &'static str {
        "messages_accounted"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        if !matches!(observation, Observation::Applied(_)) {
            return Ok(());
        }
        for (_, name, subscription) in facts.witness.subscriptions() {
            let accepted = facts.messages.of(name).map_or(0, |known| known.accepted);
            let waiting = subscription.waiting() as u64;
            let (delivered, dropped) = (subscription.delivered(), subscription.dropped());
            if delivered + dropped + waiting != accepted {
                return Err(format!(
                    "{name}: {accepted} messages were accepted, but {delivered} are \
                     delivered, {dropped} dropped, and {waiting} waiting"
                ));
            }
        }
        Ok(())
    }
}
