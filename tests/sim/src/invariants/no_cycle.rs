//! Transactions never wait for each other in a cycle: a request that would close one is refused.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct NoCycle;

impl Invariant for NoCycle {
    fn name(&self) -> &'static str {
        "no_cycle"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Applied(_) if facts.locks.changed => {
                facts.locks.cycle().map_or(Ok(()), |cycle| {
                    Err(format!("these transactions wait for each other: {cycle:?}"))
                })
            }
            _ => Ok(()),
        }
    }
}
