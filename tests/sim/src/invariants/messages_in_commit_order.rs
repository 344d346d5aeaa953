//! Messages with the same key are published in the order in which their transactions committed.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct MessagesInCommitOrder;

impl Invariant for MessagesInCommitOrder {
    fn name(&self) -> &'static str {
        "messages_in_commit_order"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        if !matches!(observation, Observation::Over(_)) {
            return Ok(());
        }
        let mut last = std::collections::BTreeMap::new();
        for message in facts
            .messages
            .published
            .iter()
            .filter(|message| message.is_keyed())
        {
            if let Some(before) = last
                .insert(message.key, message)
                .filter(|before| *before > message)
            {
                return Err(format!("{before} has overtaken {message}"));
            }
        }
        Ok(())
    }
}
