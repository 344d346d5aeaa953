//! No two transactions hold the same row. A lock is held until the commit decision, or otherwise
//! until its branch is finished, and is not granted to another transaction before then.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct OneHolder;

impl Invariant for OneHolder {
    fn name(&self) -> &'static str {
        "one_holder"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(_) = observation else {
            return Ok(());
        };
        let two = facts
            .locks
            .grants
            .iter()
            .find(|grant| !grant.held_by.is_empty());
        two.map_or(Ok(()), |grant| {
            Err(format!(
                "{}: was granted row locks on {} that {:?} holds",
                grant.wanted.xid, grant.wanted.resource, grant.held_by
            ))
        })
    }
}
