//! A half message (one prepared at the coordinator before the sender does its work) is delivered if
//! and only if that work committed, whichever confirmations and responses are lost.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct HalfMessagesEnd;

impl Invariant for HalfMessagesEnd {
    fn name(&self) -> &'static str {
        "half_messages_end"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        facts.check_sent_if_committed(observation, |message| message.is_half())
    }
}
