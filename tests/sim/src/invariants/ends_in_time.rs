//! Once faults stop, all transactions, agent work, client requests and outbox messages finish
//! within a bounded time.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct EndsInTime;

impl Invariant for EndsInTime {
    fn name(&self) -> &'static str {
        "ends_in_time"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Unfinished(what) => {
                let counts = facts.witness.counts();
                Err(format!(
                    "still unfinished long after the last fault: {what}; {counts:?}"
                ))
            }
            _ => Ok(()),
        }
    }
}
