//! Once an `Expire` command is applied, no transaction is still undecided, and no commit or request
//! is still waiting, past its deadline plus the grace period that a new leader allows.

use accede_core::{Command, Reply, Status, limits::GRACE_MS};

use super::Invariant;
use crate::oracle::{Facts, Observation};

pub(super) struct DeadlinesHold;

impl Invariant for DeadlinesHold {
    fn name(&self) -> &'static str {
        "deadlines_hold"
    }

    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String> {
        let state = &facts.witness;
        let now = state.now();
        match observation {
            Observation::Applied(step)
                if *step.command == Command::Expire && *step.reply == Reply::Ok =>
            {
                for transaction in state.transactions_after(None) {
                    // A new leader's grace period delays expiry by at most `GRACE_MS`.
                    let late = now.since(transaction.deadline()) > GRACE_MS;
                    // A delegated transaction does not expire, because only its branch decides it.
                    let open = transaction.status() == Status::Active;
                    if open && late {
                        return Err(format!(
                            "{}: is undecided at {}, its deadline was {}",
                            transaction.xid(),
                            now.0,
                            transaction.deadline().0
                        ));
                    }
                    let waiting = state.waiting(transaction.xid());
                    if waiting
                        .iter()
                        .any(|request| now.since(request.until) > GRACE_MS)
                    {
                        return Err(format!(
                            "{}: a request is still waiting for row locks after its timeout",
                            transaction.xid()
                        ));
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
