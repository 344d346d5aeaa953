//! Stops phase two of a transaction whose branches are all callbacks, as in DTM: no remaining
//! branch is called.

use alloc::vec::Vec;

use super::size;
use crate::{
    command::{Repair, RepairVerb},
    effect::Effect,
    handle::Context,
    keyed::StopKeyed,
    reply::{Rejection, Reply},
    status::BranchStatus,
    transaction::Branch,
};

impl Context<'_> {
    pub(crate) fn stop_keyed(&mut self, command: StopKeyed) -> Reply {
        self.try_stop(command)
            .map_or_else(Reply::Refused, |()| Reply::Ok)
    }

    fn try_stop(&mut self, StopKeyed { xid, by, reason }: StopKeyed) -> Result<(), Rejection> {
        size::check_operator(&by, &reason, "stopping requires a name and a reason")?;
        let transaction = self.known(xid)?;
        let has_agents = transaction.branches.iter().any(|b| b.agent.0 != 0);
        if transaction.keyed.is_none() || has_agents || transaction.decision().is_none() {
            return Err(Rejection::Malformed(
                "only a decided transaction whose branches are all callbacks can be stopped",
            ));
        }
        let is_ordered =
            |b: &&Branch| matches!(b.status, BranchStatus::Finishing | BranchStatus::Stuck);
        let ordered = transaction.branches.iter().filter(is_ordered);
        let mut ordered: Vec<_> = ordered.map(|branch| branch.id).collect();
        let repair = Repair {
            xid,
            branch: None,
            verb: RepairVerb::Skip,
            by,
            reason,
        };
        while let Some(id) = ordered.pop() {
            let earlier = self.effects.len();
            self.record(&repair, id);
            self.resolve(xid, id, RepairVerb::Skip);
            // Skipping a branch orders the next one in sequence. Intercept that order, and skip its
            // branch too.
            for effect in self.effects.split_off(earlier) {
                match effect {
                    Effect::Order(order) if order.xid == xid => ordered.push(order.branch),
                    other => self.effects.push(other),
                }
            }
        }
        Ok(())
    }
}
