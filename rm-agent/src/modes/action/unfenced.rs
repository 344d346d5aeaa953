//! Runs TCC handlers that use no database managed by this library, so no fence protects them from
//! duplicate or late calls.

use std::{sync::Arc, time::Duration};

use accede_proto::Xid;
use accede_rules::three_phase::{Knows, May};

use super::{Action, Call, Engine, arguments, fenced::try_wait_limit, run_handler, sealed};
use crate::{
    engine::{
        phase_two::finish::{BranchKey, Ended, Job, PhaseTwoError, UndoPolicy},
        tables::fence::Promise,
        transaction::outcome::Outcome,
    },
    error::Error,
    modes::pools::Pools,
};

/// Identifies the branch to handlers that use no database managed by this library.
///
/// The guarantee is weaker than with a fence. `confirm` and `cancel` are retried until one attempt
/// is known to have succeeded, so both must be idempotent. `cancel` is also called for a try that
/// failed, never started, or is still running: it must do nothing in the first two cases, and make
/// the try fail in the third. All three handlers receive the same XID and branch number, which they
/// can use as a key.
#[derive(Debug)]
pub struct Unfenced {
    key: BranchKey,
}

impl Unfenced {
    /// The XID of the global transaction.
    #[must_use]
    pub fn xid(&self) -> Xid {
        self.key.xid
    }

    /// The branch number within the transaction, starting at 1.
    #[must_use]
    pub fn branch(&self) -> u32 {
        self.key.branch
    }

    /// The XID and the branch number as one idempotency key, for the system that the handlers call.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}-{}", self.xid(), self.branch())
    }
}

pub(crate) struct UnfencedEngine;

impl sealed::TransactionKind for Unfenced {
    type Engine = UnfencedEngine;

    fn engine(_: &Pools, _: Option<&str>) -> Result<UnfencedEngine, Error> {
        Ok(UnfencedEngine)
    }
}

impl Engine<Unfenced> for UnfencedEngine {
    async fn begin<A: Action<Transaction = Unfenced>>(
        &self,
        call: Call<'_, A>,
        arguments: A::Arguments,
    ) -> Result<A::Output, A::Error> {
        let registration = call.registration(try_wait_limit(&call.context));
        let xid = registration.xid;
        let registered = call.registrar.register(registration).await;
        let registered = registered.map_err(Error::from)?;
        let mut outcome = Outcome::new(Arc::clone(call.registrar), xid, registered.branch);
        let key = BranchKey {
            xid,
            branch: registered.branch,
        };
        // From here on, the try may have had an effect, however it ends.
        outcome.sent = true;
        match call.action.begin(&mut Unfenced { key }, arguments).await {
            Ok(output) => {
                outcome.done();
                Ok(output)
            }
            Err(error) => {
                outcome.doomed(format!(
                    "the try of {:?} failed and may have had an effect",
                    call.action.resource()
                ));
                Err(error)
            }
        }
    }

    async fn finish<A: Action<Transaction = Unfenced>>(
        &self,
        action: &A,
        key: BranchKey,
        job: Job,
        payload: &[u8],
    ) -> Result<Ended, PhaseTwoError> {
        let mut unfenced = Unfenced { key };
        match job {
            Job::RollBack {
                policy: UndoPolicy::AcceptCurrent,
                ..
            } => {}
            Job::Commit => {
                let arguments = arguments::decode(action, payload)?;
                run_handler(action.commit(&mut unfenced, arguments), failed).await?;
            }
            Job::RollBack { .. } => {
                let arguments = arguments::decode(action, payload)?;
                run_handler(action.undo(&mut unfenced, arguments), failed).await?;
            }
            Job::PreCommit => return Err(needs_database()),
            Job::Run | Job::Prepare | Job::CommitOnePhase => {
                return Err(super::no_step(action.resource()));
            }
        }
        Ok(Ended::Finished)
    }

    async fn promises(
        &self,
        _: &str,
        _: Duration,
        _: usize,
    ) -> Result<Vec<Promise>, PhaseTwoError> {
        Ok(Vec::new())
    }

    async fn resolve_without_order<A: Action<Transaction = Unfenced>>(
        &self,
        _: &A,
        _: BranchKey,
        _: Knows,
        _: &[u8],
    ) -> Result<May, PhaseTwoError> {
        Err(needs_database())
    }
}

fn needs_database() -> PhaseTwoError {
    PhaseTwoError::stuck(
        "a 3PC participant must store its promise in one of this agent's databases",
    )
}

fn failed(error: &sqlx::Error) -> PhaseTwoError {
    PhaseTwoError::Failed {
        reason: accede_connect::explain(error),
    }
}

#[cfg(test)]
mod tests;
