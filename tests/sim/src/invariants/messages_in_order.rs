//! Messages with the same key reach a subscription in the order in which they were published,
//! ignoring duplicates.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct MessagesInOrder;

impl Invariant for MessagesInOrder {
    fn name(&self) -> &'static str {
        "messages_in_order"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Delivered {
            subscription,
            message,
        } = observation
        else {
            return Ok(());
        };
        let missing = facts.messages.of(subscription).map(|known| &known.missing);
        let Some(missing) = missing.filter(|missing| missing.contains(message)) else {
            return Ok(());
        };
        match missing.iter().find(|other| other.key == message.key) {
            Some(first) if first != message && message.is_keyed() => {
                Err(format!("{subscription} receives {message} before {first}"))
            }
            _ => Ok(()),
        }
    }
}
