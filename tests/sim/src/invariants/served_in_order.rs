//! Waiters get their locks in FIFO order, as soon as nothing blocks them. Only a row's current
//! holder may lock it again ahead of the queue.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct ServedInOrder;

impl Invariant for ServedInOrder {
    fn name(&self) -> &'static str {
        "served_in_order"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(_) = observation else {
            return Ok(());
        };
        let overtaking = facts
            .locks
            .grants
            .iter()
            .find(|grant| !grant.overtook.is_empty());
        if let Some(grant) = overtaking {
            return Err(format!(
                "{}: got row locks on {} before {:?}, which waited longer",
                grant.wanted.xid, grant.wanted.resource, grant.overtook
            ));
        }
        facts.locks.forgotten().map_or(Ok(()), |wanted| {
            Err(format!(
                "{}: waits for row locks on {} that no other transaction holds or waits for",
                wanted.xid, wanted.resource
            ))
        })
    }
}
