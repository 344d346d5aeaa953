//! When an agent reports that a transaction is blocked on a local lock, every request that waits in
//! the coordinator for that transaction must release its own local locks, since one of them may be
//! the blocking lock.

use accede_core::Command;

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct BlockedLetGo;

impl Invariant for BlockedLetGo {
    fn name(&self) -> &'static str {
        "blocked_let_go"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(step) = observation else {
            return Ok(());
        };
        let Command::Blocked(blocked) = step.command else {
            return Ok(());
        };
        if step.before.is_none_or(|t| t.decision().is_some()) {
            return Ok(());
        }
        let held_up = facts.locks.held_up_by(&facts.witness, blocked.xid);
        held_up.map_or(Ok(()), |wanted| {
            Err(format!(
                "{} is blocked in a database, and {} waits for it on {} while holding local locks",
                blocked.xid, wanted.xid, wanted.resource
            ))
        })
    }
}
