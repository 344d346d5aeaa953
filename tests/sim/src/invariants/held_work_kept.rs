//! All of a transaction's held work in one database runs in one branch. If any of it wrote, that
//! branch is prepared before another one may decide, and is prepared or committed before the
//! transaction commits. A branch that commits last is never prepared.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{Action, BranchId, Decision, Effect, Xid, alone::Phase};

use super::Invariant;
use crate::oracle::{Facts, Observation};

#[derive(Default)]
pub(super) struct HeldWorkKept {
    /// The branch that has run work, by transaction and database.
    branches: BTreeMap<(Xid, usize), BranchId>,
    /// The branches whose writes a crash would lose.
    volatile: BTreeSet<(Xid, BranchId)>,
}

impl Invariant for HeldWorkKept {
    fn name(&self) -> &'static str {
        "held_work_kept"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match *observation {
            Observation::HeldWork {
                xid,
                branch,
                database,
                writes,
            } => {
                let first = *self.branches.entry((xid, database)).or_insert(branch);
                if first != branch {
                    return Err(format!(
                        "{xid}: branches {} and {} are both held in database {database}",
                        first.0, branch.0
                    ));
                }
                if facts.decisions.get(&xid) == Some(&Decision::Commit) {
                    return Err(format!(
                        "{xid}: branch {} runs work after the commit",
                        branch.0
                    ));
                }
                self.volatile.extend(writes.then_some((xid, branch)));
                Ok(())
            }
            Observation::Promise {
                xid,
                branch,
                to: to @ (Phase::Prepared | Phase::Committed),
                ..
            } => {
                self.volatile.remove(&(xid, branch));
                let transaction = facts.witness.transaction(xid);
                let mut held = transaction.into_iter().flat_map(|t| t.held());
                if to == Phase::Prepared && held.any(|h| h.branch() == branch && h.commits_last()) {
                    Err(format!(
                        "{xid}: branch {} commits last, but is prepared",
                        branch.0
                    ))
                } else {
                    Ok(())
                }
            }
            Observation::Applied(step) => step.effects.iter().try_for_each(|effect| match effect {
                Effect::Decided {
                    xid,
                    decision: Decision::Commit,
                } => self.all_durable(*xid, None),
                Effect::Order(order) if order.action == Action::CommitOnePhase => {
                    self.all_durable(order.xid, Some(order.branch))
                }
                _ => Ok(()),
            }),
            _ => Ok(()),
        }
    }
}

impl HeldWorkKept {
    fn all_durable(&self, xid: Xid, except: Option<BranchId>) -> Result<(), String> {
        let mut volatile = self
            .volatile
            .range((xid, BranchId(0))..=(xid, BranchId(u32::MAX)));
        match volatile.find(|(_, branch)| Some(*branch) != except) {
            Some((_, branch)) => Err(format!(
                "{xid}: may commit, but the writes of held branch {} are not durable",
                branch.0
            )),
            None => Ok(()),
        }
    }
}
