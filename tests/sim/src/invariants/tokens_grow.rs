//! Each granted named lock gets a higher fencing token than all earlier ones, regardless of clocks.

use super::Invariant;
use crate::oracle::{Facts, Observation};

#[derive(Default)]
pub(super) struct TokensGrow {
    highest: u64,
}

impl Invariant for TokensGrow {
    fn name(&self) -> &'static str {
        "tokens_grow"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Applied(_) = observation else {
            return Ok(());
        };
        for xid in facts.locks.grants.iter().map(|grant| grant.wanted.xid) {
            let Some(token) = facts.witness.transaction(xid).and_then(|t| t.token()) else {
                continue;
            };
            let highest = std::mem::replace(&mut self.highest, token);
            if token <= highest {
                return Err(format!("{xid}: gets token {token} after {highest}"));
            }
        }
        Ok(())
    }
}
