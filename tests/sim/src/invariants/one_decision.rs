//! A transaction is decided once, and the state machine's effects, its responses and the clients
//! all report the same decision.

use std::collections::{BTreeMap, BTreeSet};

use accede_core::{Decision, Effect, Reply, Waiter, Xid};

use super::Invariant;
use crate::{
    message::{Outcome, Response},
    oracle::{Facts, Observation},
};

#[derive(Default)]
pub(super) struct OneDecision {
    /// The first decision reported for each transaction, with which all later reports must agree.
    said: BTreeMap<Xid, Decision>,
    decided: BTreeSet<Xid>,
}

impl OneDecision {
    fn is(&mut self, xid: Xid, decision: Decision, who: &str) -> Result<(), String> {
        let first = *self.said.entry(xid).or_insert(decision);
        if first == decision {
            return Ok(());
        }
        Err(format!(
            "{xid}: decided {first:?}, now {who} says {decision:?}"
        ))
    }
}

impl Invariant for OneDecision {
    fn name(&self) -> &'static str {
        "one_decision"
    }

    fn check(&mut self, _: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Applied(step) => {
                for effect in step.effects {
                    match effect {
                        Effect::Decided { xid, decision } => {
                            if !self.decided.insert(*xid) {
                                return Err(format!("{xid}: decided a second time, {decision:?}"));
                            }
                            self.is(*xid, *decision, "the state machine")?;
                        }
                        Effect::Ended { xid, decision } => {
                            self.is(*xid, *decision, "its final outcome")?;
                        }
                        Effect::Answer {
                            waiter: Waiter::Commit(xid),
                            reply: Reply::Decided(decision, _),
                        } => self.is(*xid, *decision, "a deferred response")?,
                        _ => {}
                    }
                }
                match (step.command.xid(), step.reply) {
                    (Some(xid), Reply::Decided(decision, _)) => self.is(xid, *decision, "a reply"),
                    _ => Ok(()),
                }
            }
            Observation::Answered {
                xid: Some(xid),
                answer:
                    Response::Reply(Reply::Decided(decision, _))
                    | Response::Outcome(Outcome::Decided(decision)),
                ..
            } => self.is(*xid, *decision, "a response"),
            Observation::ClientDecision(xid, decision) => self.is(*xid, *decision, "a client"),
            _ => Ok(()),
        }
    }
}
