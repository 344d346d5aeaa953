//! No request keeps its local locks while it waits for a row that a rollback holds in any mode,
//! because the undo may need one of those locks.

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct UndoNotBlocked;

impl Invariant for UndoNotBlocked {
    fn name(&self) -> &'static str {
        "undo_not_blocked"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        if !matches!(observation, Observation::Applied(_)) {
            return Ok(());
        }
        let blocked = facts.locks.blocked_undo(&facts.witness);
        blocked.map_or(Ok(()), |(holder, wanted)| {
            Err(format!(
                "{holder} is rolling back, and {} waits for it on {} while holding local locks",
                wanted.xid, wanted.resource
            ))
        })
    }
}
