//! Each accepted message reaches each subscription that its topic had, unless an operator removes
//! the subscription.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct MessagesArrive;

impl Invariant for MessagesArrive {
    fn name(&self) -> &'static str {
        "messages_arrive"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        if !matches!(observation, Observation::Over(_)) {
            return Ok(());
        }
        for (subscription, expected) in facts.messages.all() {
            if let Some(message) = expected.missing.first() {
                return Err(format!("{subscription} never received {message}"));
            }
        }
        Ok(())
    }
}
