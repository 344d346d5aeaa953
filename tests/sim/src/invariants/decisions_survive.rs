//! Everything that the coordinator acknowledged survives every crash, including decisions,
//! branches, begins and leases. Unacknowledged entries may be lost.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{BranchId, Decision, Rejection, Reply, State, Whereabouts, Xid};

use super::Invariant;
use crate::{
    message::{Outcome, Response},
    oracle::{Facts, Observation},
};

#[derive(Default)]
pub(super) struct DecisionsSurvive {
    /// The index of the last entry for which a response was sent.
    promised_through: u64,
    decisions: BTreeMap<Xid, Decision>,
    branches: BTreeSet<(Xid, BranchId)>,
}

impl Invariant for DecisionsSurvive {
    fn name(&self) -> &'static str {
        "decisions_survive"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Answered { index, xid, answer } => {
                self.promised_through = self.promised_through.max(*index);
                xid.map_or(Ok(()), |xid| self.promised(facts, xid, answer))
            }
            Observation::Recovered { state, last_index } => {
                self.recovered(facts, state, *last_index)
            }
            _ => Ok(()),
        }
    }
}

impl DecisionsSurvive {
    fn promised(&mut self, facts: &Facts, xid: Xid, answer: &Response) -> Result<(), String> {
        match answer {
            Response::Reply(Reply::Decided(decision, _))
            | Response::Outcome(Outcome::Decided(decision)) => {
                self.decisions.insert(xid, *decision);
            }
            Response::Reply(Reply::Registered { branch, .. } | Reply::Held { branch, .. }) => {
                self.branches.insert((xid, *branch));
            }
            // A decided transaction must not be reported as never begun, nor an open one as
            // forgotten.
            Response::Reply(Reply::Refused(Rejection::NotBegun))
            | Response::Outcome(Outcome::NotBegun)
                if self.decisions.contains_key(&xid) =>
            {
                return Err(format!(
                    "{xid}: was decided, but is now reported as never begun"
                ));
            }
            Response::Reply(Reply::Refused(Rejection::Forgotten))
            | Response::Outcome(Outcome::Forgotten)
                if facts.witness.transaction(xid).is_some() && !facts.ended.contains(&xid) =>
            {
                return Err(format!("{xid}: is reported as forgotten before it ended"));
            }
            _ => {}
        }
        Ok(())
    }

    fn recovered(&self, facts: &Facts, state: &State, last_index: u64) -> Result<(), String> {
        if last_index < self.promised_through {
            return Err(format!(
                "entry {} was acknowledged, but the log ends at entry {last_index} after the crash",
                self.promised_through
            ));
        }
        for (xid, decision) in &self.decisions {
            let found = state.transaction(*xid).map(|t| t.decision());
            let forgotten = state.whereabouts(*xid) == Whereabouts::Forgotten;
            match found {
                Some(found) if found == Some(*decision) => {}
                None if forgotten && facts.ended.contains(xid) => {}
                found => {
                    return Err(format!(
                        "{xid}: {decision:?} was acknowledged, but after the crash it is {found:?}"
                    ));
                }
            }
        }
        for (xid, branch) in &self.branches {
            let lost = state
                .transaction(*xid)
                .map_or(!facts.ended.contains(xid), |t| {
                    t.branches().len() < branch.0 as usize
                });
            if lost {
                return Err(format!(
                    "{xid}: branch {} was acknowledged and then lost",
                    branch.0
                ));
            }
        }
        Ok(())
    }
}
