//! The invariants, one per file.
//!
//! An invariant receives every event and can read the true state of the run in [`Facts`]. On a
//! violation, it returns what it observed. To add an invariant, add a file here, a line in [`all`],
//! and a deliberate bug that the invariant detects.

mod actions_follow_decision;
mod attempts_grow;
mod blocked_let_go;
mod bounded;
mod calls_run_once;
mod commit_needs_done;
mod deadlines_hold;
mod decisions_survive;
mod ends_in_time;
mod escrow_bounds;
mod half_messages_end;
mod held_work_kept;
mod late_messages;
mod log_equals_snapshot;
mod messages_accounted;
mod messages_arrive;
mod messages_follow_work;
mod messages_in_commit_order;
mod messages_in_order;
mod no_cycle;
mod no_dirty_write;
mod nothing_left;
mod numbers_once;
mod once_only;
mod one_decision;
mod one_holder;
mod promises_kept;
mod ranges_follow_the_clock;
mod reads_committed;
mod reads_repeat;
mod replicas_agree;
mod rows_restored;
mod saga_order;
mod same_answer;
mod same_ending;
mod served_in_order;
mod tokens_grow;
mod undo_not_blocked;
mod unique_xids;
mod work_needs_lock;
mod writers_never_wait;

use crate::{
    database::Database,
    oracle::{Facts, Observation},
};

/// A property that must hold throughout every run.
pub(crate) trait Invariant {
    /// The invariant's name, which is also the name of its file.
    fn name(&self) -> &'static str;

    /// Checks one observed event. An error describes the violation.
    fn check(&mut self, facts: &Facts, observation: &Observation<'_>) -> Result<(), String>;
}

/// Creates every invariant.
pub(crate) fn all(databases: &[Database]) -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(one_decision::OneDecision::default()),
        Box::new(held_work_kept::HeldWorkKept::default()),
        Box::new(actions_follow_decision::ActionsFollowDecision::default()),
        Box::new(calls_run_once::CallsRunOnce::default()),
        Box::new(commit_needs_done::CommitNeedsDone::default()),
        Box::new(decisions_survive::DecisionsSurvive::default()),
        Box::new(same_ending::SameEnding),
        Box::new(promises_kept::PromisesKept::default()),
        Box::new(rows_restored::RowsRestored::new(databases)),
        Box::new(no_dirty_write::NoDirtyWrite::default()),
        Box::new(reads_committed::ReadsCommitted::default()),
        Box::new(reads_repeat::ReadsRepeat::default()),
        Box::new(escrow_bounds::EscrowBounds::new(databases)),
        Box::new(work_needs_lock::WorkNeedsLock::default()),
        Box::new(tokens_grow::TokensGrow::default()),
        Box::new(once_only::OnceOnly::default()),
        Box::new(numbers_once::NumbersOnce::default()),
        Box::new(one_holder::OneHolder),
        Box::new(served_in_order::ServedInOrder),
        Box::new(no_cycle::NoCycle),
        Box::new(blocked_let_go::BlockedLetGo),
        Box::new(undo_not_blocked::UndoNotBlocked),
        Box::new(late_messages::LateMessages::default()),
        Box::new(attempts_grow::AttemptsGrow::default()),
        Box::new(saga_order::SagaOrder::default()),
        Box::new(same_answer::SameAnswer::default()),
        Box::new(unique_xids::UniqueXids::default()),
        Box::new(ranges_follow_the_clock::RangesFollowTheClock::default()),
        Box::new(deadlines_hold::DeadlinesHold),
        Box::new(messages_accounted::MessagesAccounted),
        Box::new(messages_in_order::MessagesInOrder),
        Box::new(messages_arrive::MessagesArrive),
        Box::new(messages_follow_work::MessagesFollowWork),
        Box::new(half_messages_end::HalfMessagesEnd),
        Box::new(messages_in_commit_order::MessagesInCommitOrder),
        Box::new(writers_never_wait::WritersNeverWait),
        Box::new(replicas_agree::ReplicasAgree),
        Box::new(log_equals_snapshot::LogEqualsSnapshot),
        Box::new(bounded::Bounded),
        Box::new(nothing_left::NothingLeft),
        Box::new(ends_in_time::EndsInTime),
    ]
}
