//! A message is sent if, and only after, the local or global transaction that wrote it has
//! committed.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct MessagesFollowWork;

impl Invariant for MessagesFollowWork {
    fn name(&self) -> &'static str {
        "messages_follow_work"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        facts.check_sent_if_committed(observation, |message| !message.is_half())
    }
}
