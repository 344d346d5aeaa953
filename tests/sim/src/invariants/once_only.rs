//! An idempotency key passes to a second transaction only after the first is rolled back or
//! forgotten, and a duplicate request receives the result of the transaction that committed.

use std::{collections::BTreeMap, sync::Arc};

use accede_core::{Claim, Command, Decision, Reply, Xid};

use super::Invariant;
use crate::oracle::{Facts, Observation};

#[derive(Default)]
pub(super) struct OnceOnly {
    owners: BTreeMap<Arc<str>, Xid>,
}

impl Invariant for OnceOnly {
    fn name(&self) -> &'static str {
        "once_only"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(step) = observation else {
            return Ok(());
        };
        let (Command::ClaimKey(asked), Reply::Claimed(claim)) = (step.command, step.reply) else {
            return Ok(());
        };
        let (xid, key) = (asked.xid, &asked.key);
        let decided = |xid: &Xid, how| facts.decisions.get(xid) == Some(&how);
        match claim {
            Claim::Fresh => {
                let is_gone = |xid: &Xid| {
                    facts.witness.transaction(*xid).is_none()
                        || decided(xid, Decision::RollBack) && facts.ended.contains(xid)
                };
                match self.owners.insert(Arc::clone(key), xid) {
                    Some(owner) if owner != xid && !is_gone(&owner) => {
                        Err(format!("{xid}: gets key {key}, which {owner} holds"))
                    }
                    _ => Ok(()),
                }
            }
            Claim::Done(result) => {
                let owner = self.owners.get(key);
                let committed = owner.filter(|owner| decided(owner, Decision::Commit));
                match committed {
                    Some(owner) if **result == *owner.to_string().as_bytes() => Ok(()),
                    _ => Err(format!(
                        "{xid}: receives a result for key {key} that {owner:?} has not committed"
                    )),
                }
            }
            Claim::Running | Claim::OtherContent => Ok(()),
        }
    }
}
