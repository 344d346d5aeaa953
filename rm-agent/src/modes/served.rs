//! What an agent calls to carry out the coordinator's orders for the application's handlers.

use std::time::Duration;

use accede_proto::{
    Xid,
    v1::{Mode, StepOrder},
};
use accede_rules::three_phase::{Knows, May};
use futures_util::future::BoxFuture;

use crate::engine::{
    phase_two::finish::{BranchKey, Ended, Job, PhaseTwoError, UndoPolicy},
    tables::fence::Promise,
};

/// Finishes the branches of a TCC or 3PC action. The same order may arrive more than once.
pub(crate) trait Finish: Send + Sync + 'static {
    /// The mode of the action's branches.
    fn mode(&self) -> Mode;

    /// Finishes one branch. A success must be durable.
    fn finish<'a>(
        &'a self,
        branch: BranchKey,
        job: Job,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// Returns the 3PC promises (yes votes) that have had no order for `older_than`, oldest first.
    fn promises(
        &self,
        older_than: Duration,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Promise>, PhaseTwoError>> {
        let _ = (older_than, limit);
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Advances a 3PC branch without an order, as far as the known state of its transaction allows.
    fn resolve_without_order<'a>(
        &'a self,
        branch: BranchKey,
        knows: Knows,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<May, PhaseTwoError>> {
        let _ = (branch, knows, payload);
        Box::pin(async { Ok(May::Rest) })
    }
}

/// Runs and compensates saga steps. The same order may arrive more than once.
pub(crate) trait StepRunner: Send + Sync + 'static {
    /// Runs one step. Its result must be durable.
    fn run<'a>(
        &'a self,
        branch: BranchKey,
        input: &'a [u8],
        step: &'a StepOrder,
    ) -> BoxFuture<'a, Result<Ended, PhaseTwoError>>;

    /// Compensates a step if it took effect, and prevents it from running late.
    fn compensate<'a>(
        &'a self,
        branch: BranchKey,
        undo: (bool, UndoPolicy),
        input: &'a [u8],
        step: &'a StepOrder,
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;
}

/// Receives the messages of a subscription. The same message may be delivered more than once.
pub(crate) trait Receive: Send + Sync + 'static {
    /// The subscribed topic.
    fn topic(&self) -> &str;

    /// Handles one message. A success must be durable. `payload` is the encoded delivery, and `xid`
    /// is the transaction that delivers it, or `None` for a message from a broker.
    fn receive<'a>(
        &'a self,
        xid: Option<Xid>,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<(), PhaseTwoError>>;
}
