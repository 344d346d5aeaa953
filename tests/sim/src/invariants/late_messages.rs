//! Duplicate and late messages have no effect. A duplicate of an accepted command leaves its
//! transaction unchanged. The outcome of an old attempt, or of a former leader's order, is ignored
//! unless it is a success.

use std::collections::BTreeMap;

use accede_core::{Command, Mode, Outcome, Reply, Xid, codec};

use super::Invariant;
use crate::oracle::{Facts, Observation, Step};

#[derive(Default)]
pub(super) struct LateMessages {
    /// The encoded commands that were accepted, by transaction.
    taken: BTreeMap<Xid, Vec<Vec<u8>>>,
}

impl LateMessages {
    fn is_repeat(&mut self, facts: &Facts, xid: Xid, step: &Step<'_>) -> bool {
        let command = std::slice::from_ref(step.command);
        let bytes = codec::encode_batch(Default::default(), Default::default(), command);
        let taken = self.taken.entry(xid).or_default();
        if taken.contains(&bytes) {
            return true;
        }
        // Remember a command only if its transaction has begun. An earlier command may be held back
        // and then dropped, so its duplicate may still take effect.
        let known = facts.witness.transaction(xid).is_some() && step.before.is_some();
        let accepted = !matches!(step.reply, Reply::Refused(_));
        // Repeating these commands may have an effect: an operator may repeat a repair on purpose,
        // a transaction that is still blocked affects requests that have queued since, each renewal
        // extends a lock, and an idempotency key may have become free.
        let repeatable = !matches!(
            step.command,
            Command::Repair(_) | Command::Blocked(_) | Command::RenewLock(_) | Command::ClaimKey(_)
        );
        if known && accepted && repeatable {
            taken.push(bytes);
        }
        false
    }
}

/// Whether the command reports the outcome of an old attempt, or of a former leader's order.
fn is_stale(facts: &Facts, step: &Step<'_>) -> bool {
    let (Command::FinishBranch(finish), Some(before)) = (step.command, step.before) else {
        return false;
    };
    let branch = before.branches().get(finish.branch.0 as usize - 1);
    let newest = branch.map(|b| b.attempt());
    // An XA refusal is never stale: a branch that was kept open and rolled back stays rolled back.
    let no = matches!(finish.outcome, Outcome::Refused(_))
        && branch.is_some_and(|b| b.mode() == Mode::Xa);
    // A success is never stale: it is durable at the participant whichever attempt caused it.
    !no && !matches!(
        finish.outcome,
        Outcome::Finished | Outcome::PreCommitted | Outcome::Prepared | Outcome::Ran(_)
    ) && (newest != Some(finish.attempt) || finish.epoch != facts.witness.epoch())
}

impl Invariant for LateMessages {
    fn name(&self) -> &'static str {
        "late_messages"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(step) = observation else {
            return Ok(());
        };
        let Some(xid) = step.command.xid() else {
            return Ok(());
        };
        let repeat = self.is_repeat(facts, xid, step);
        let stale = is_stale(facts, step);
        let unchanged = facts.witness.transaction(xid) == step.before && step.effects.is_empty();
        if (repeat || stale) && !unchanged {
            let which = if stale { "late" } else { "repeated" };
            return Err(format!(
                "{xid}: a {which} message had an effect: {:?}",
                step.command
            ));
        }
        Ok(())
    }
}
