//! Runs a saga step in a database transaction, guarded by a fence.

use std::time::Duration;

use accede_link::context::{TransactionContext, scope};
use accede_proto::v1::StepOrder;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{Bound, HandlerError, SagaStep, StepInput};
use crate::{
    engine::{
        phase_two::finish::{BranchKey, Ended, PhaseTwoError, UndoPolicy},
        tables::fence::{Fences, Status},
        transaction::watch::Watch,
    },
    limits,
    modes::{
        action::{HasFences, catch_panic, run_handler},
        served::StepRunner,
    },
};

type FencesOf<S> = <<S as SagaStep>::Transaction as HasFences>::Fences;

impl<S: SagaStep> StepRunner for Bound<S> {
    fn run<'a>(
        &'a self,
        branch: BranchKey,
        input: &'a [u8],
        step: &'a StepOrder,
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>> {
        Box::pin(async move {
            let fences = self.fences()?;
            let attempt_timeout = Duration::from_millis(step.attempt_timeout_ms.into());
            // Tell the coordinator if beginning the local transaction blocks: a transaction that
            // waits for this saga's row locks may hold the connection or lock that the step needs.
            let watch = Watch::new(fences, Some(branch.xid), None);
            let begun = watch.over(fences.begin_step(attempt_timeout.min(limits::LOCK_WAIT)));
            let mut tx = begun.await?;
            let ran = self.run_in(fences, &mut tx, branch, input, step).await;
            // For a successful step, `run_in` has committed. After any other result, roll back.
            if !matches!(ran, Ok(Ended::Ran(_))) {
                <FencesOf<S> as Fences>::roll_back(&mut tx).await;
            }
            ran
        })
    }

    fn compensate<'a>(
        &'a self,
        branch: BranchKey,
        undo: (bool, UndoPolicy),
        input: &'a [u8],
        step: &'a StepOrder,
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>> {
        Box::pin(async move {
            let fences = self.fences()?;
            let (mut tx, status) = fences.open(branch, self.step.resource()).await?;
            let fence = (branch, status);
            let ended = self
                .compensate_in(fences, &mut tx, fence, undo, (input, step))
                .await;
            if ended.is_err() {
                <FencesOf<S> as Fences>::roll_back(&mut tx).await;
            }
            ended
        })
    }
}

impl<S: SagaStep> Bound<S> {
    fn fences(&self) -> Result<&FencesOf<S>, PhaseTwoError> {
        self.fences.get().ok_or_else(|| PhaseTwoError::Failed {
            reason: format!("the action {:?} is not served yet", self.step.resource()),
        })
    }

    async fn run_in(
        &self,
        fences: &FencesOf<S>,
        tx: &mut S::Transaction,
        branch: BranchKey,
        input: &[u8],
        step: &StepOrder,
    ) -> Result<Ended, PhaseTwoError> {
        let refused = |why: String| Ok(Ended::Refused(why));
        match fences.claim(tx, branch, self.step.resource()).await? {
            Status::Running => {}
            Status::Confirmed => {
                let result = fences.payload(tx, branch).await?.unwrap_or_default();
                fences.close_fence(tx, branch, None, None).await?;
                return Ok(Ended::Ran(result.into()));
            }
            Status::Cancelled | Status::Barred => {
                return refused(
                    "the step was already compensated, so it can no longer run".to_owned(),
                );
            }
            Status::Tried | Status::PreCommitted => {
                return refused("the branch does not belong to a saga".to_owned());
            }
        }
        let input = match StepInput::read(branch, input, step, None) {
            Ok(input) => input,
            Err(error) => {
                let resource = self.step.resource();
                return refused(format!("the input of {resource:?} cannot be read: {error}"));
            }
        };
        let backend = <FencesOf<S> as Fences>::backend(tx);
        let watch = Watch::new(fences, Some(branch.xid), backend);
        let work = within(branch, self.step.run(tx, input));
        let output = match watch.over(catch_panic(work)).await {
            Ok(output) => output,
            Err(HandlerError::Definite(reason)) => return refused(reason),
            Err(other) => return Err(other.into_phase_two_error(<FencesOf<S> as Fences>::failure)),
        };
        let result = match serde_json::to_vec(&output) {
            Ok(result) if result.len() <= limits::MAX_STEP_RESULT_BYTES => result,
            Ok(result) => {
                let (found, limit) = (result.len(), limits::MAX_STEP_RESULT_BYTES);
                return refused(format!(
                    "the step returned {found} bytes, but the limit is {limit}"
                ));
            }
            Err(error) => {
                return refused(format!(
                    "cannot serialize the step's result as JSON: {error}"
                ));
            }
        };
        let done = Some(Status::Confirmed);
        fences.close_fence(tx, branch, done, Some(&result)).await?;
        Ok(Ended::Ran(result.into()))
    }

    async fn compensate_in(
        &self,
        fences: &FencesOf<S>,
        tx: &mut S::Transaction,
        (branch, status): (BranchKey, Status),
        (was_done, policy): (bool, UndoPolicy),
        (input, step): (&[u8], &StepOrder),
    ) -> Result<(), PhaseTwoError> {
        let accept = policy == UndoPolicy::AcceptCurrent;
        match status {
            Status::Confirmed => {
                if !accept {
                    let own = fences.payload(tx, branch).await?.map(Bytes::from);
                    let input = StepInput::read(branch, input, step, own).map_err(|error| {
                        PhaseTwoError::stuck(format!(
                            "the input of {:?} cannot be read: {error}; deploy a service that \
                             can read it, then repair with retry",
                            self.step.resource()
                        ))
                    })?;
                    let failure = <FencesOf<S> as Fences>::failure;
                    let work = within(branch, self.step.compensate(tx, input));
                    run_handler(work, failure).await?;
                }
                fences
                    .close_fence(tx, branch, Some(Status::Cancelled), None)
                    .await
            }
            // A compensation, this attempt or an earlier one, found no fence row and wrote one that
            // blocks the step. So the step has not run, and cannot run now.
            Status::Barred if !was_done || accept => {
                fences.close_fence(tx, branch, None, None).await
            }
            Status::Cancelled => fences.close_fence(tx, branch, None, None).await,
            Status::Barred | Status::Tried | Status::PreCommitted | Status::Running => {
                Err(contradiction(branch, status))
            }
        }
    }
}

/// Runs a handler in a context that exposes the saga's XID, but does not let it register branches.
fn within<F: Future>(branch: BranchKey, handler: F) -> impl Future<Output = F::Output> {
    scope(Some(TransactionContext::of_step(branch.xid)), handler)
}

/// Returns the error for a fence status that is impossible unless the protocol was violated.
fn contradiction(BranchKey { xid, branch }: BranchKey, status: Status) -> PhaseTwoError {
    let found = match status {
        Status::Barred => "there is no trace of it: the database went back in time, or its row in \
             accede_fence was deleted"
            .to_owned(),
        status => format!(
            "its row in accede_fence has the status {:?}",
            status.as_str()
        ),
    };
    PhaseTwoError::stuck(format!(
        "transaction {xid} rolls back and branch {branch} was done, but {found}; fix the \
         affected data manually, then repair with skip"
    ))
}
