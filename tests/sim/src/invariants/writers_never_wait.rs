//! A transaction that writes a message never waits for the relay, even if the relay is blocked.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct WritersNeverWait;

impl Invariant for WritersNeverWait {
    fn name(&self) -> &'static str {
        "writers_never_wait"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Writes {
                message,
                waits: true,
            } => Err(format!("the writer of {message} waits for the relay")),
            _ => Ok(()),
        }
    }
}
