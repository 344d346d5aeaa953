//! Deliberate bugs that verify that the simulator detects them.
//!
//! They are compiled only with the `planted-bugs` feature, which the daemon never enables, and stay
//! inactive until one is selected.

use crate::mode::Mode;
use core::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// A bug that can be switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Bug {
    /// Bug: a branch's row locks are not restored from a snapshot.
    LockLostInSnapshot = 1,
    /// The deadline of a transaction is not restored from a snapshot.
    DeadlineLostInSnapshot,
    /// Bug: the outcome of an old attempt from a former leader is accepted.
    LateOutcomeCounts,
    /// Bug: a request acquires free rows ahead of requests that were queued earlier.
    WaiterSkipped,
    /// Released rows are not granted to waiters.
    WaiterForgotten,
    /// A retry reuses the previous attempt number.
    AttemptReused,
    /// A transaction that timed out is decided again by a commit request.
    DecidedTwice,
    /// Bug: request ids are not looked up, so a retried request is treated as a new one.
    RequestIdsForgotten,
    /// Bug: a rollback releases its row locks at the decision, before its branches are undone.
    LocksReleasedTooEarly,
    /// Bug: a commit is decided although a branch has not finished phase one.
    CommitWithoutDone,
    /// A new leader does not resend outstanding orders.
    OrdersLostInRestart,
    /// Bug: a resource's branches are undone oldest first instead of newest first.
    UndoneInWrongOrder,
    /// Deadlock detection is disabled.
    CyclesAllowed,
    /// Bug: deadlock detection assumes that a request waits for everything ahead of it in a row's
    /// queue, even if the request bypasses that queue.
    OvertakersMisjudged,
    /// Writers ignore shared locks.
    ReadersIgnored,
    /// Bug: an escrow lock is granted as if every holder will commit, so a rollback can push a
    /// column out of bounds.
    EscrowUnbounded,
    /// Bug: a lease's XID range starts at the wall-clock time instead of above the previous lease's
    /// range.
    LeaseFollowsTheClock,
    /// Bug: lock requests are not refused when the transaction that they wait for is blocked in a
    /// database.
    BlockedIgnored,
    /// 3PC branches are ordered to commit without a pre-commit.
    PreCommitSkipped,
    /// The first pre-commit acknowledgment lets all 3PC branches commit.
    PreCommitNotAwaited,
    /// An unreachable 3PC branch blocks the others forever.
    PreCommitWaitsForEver,
    /// A 3PC branch that votes yes is pre-committed before the decision.
    PreCommitBeforeDecision,
    /// Bug: saga steps are compensated in start order instead of in reverse.
    CompensatedInStartOrder,
    /// A step starts before one of its dependencies is done.
    StepTooEarly,
    /// A step that is in flight when the rollback is decided is treated as never started.
    StepInFlightForgotten,
    /// A step's late success is mistaken for the success of its compensation.
    LateStepEndsCompensation,
    /// Bug: a TCC try that has not reported when the rollback is decided is treated as never
    /// started.
    TryInFlightForgotten,
    /// Bug: an XA prepare that has not reported when the rollback is decided is treated as never
    /// started.
    PrepareInFlightForgotten,
    /// Bug: a rollback confirms a TCC branch instead of canceling it.
    TryConfirmedInRollback,
    /// A delegated transaction is rolled back at its deadline.
    DelegatedTimesOut,
    /// A branch that is kept open counts as prepared as soon as it is ordered to prepare.
    VoteNotAwaited,
    /// The simulated agent commits in one phase without writing a fence, so the commit cannot be
    /// detected.
    CommittedWithoutFence,
    /// Bug: the simulated agent does not lock the parent row that its row references by a foreign
    /// key.
    ReferenceNotLocked,
    /// Bug: the simulated agent deletes or inserts a row that foreign keys may reference, without
    /// taking the lock that guards the row's existence.
    ReferencedNotLocked,
    /// A failed delivery of a message without a key is treated as done.
    FailedDeliveryCounts,
    /// Messages with the same key are delivered concurrently.
    KeysIgnored,
    /// A stuck message is dropped without being counted.
    StuckMessageDropped,
    /// Bug: a half message is dropped when the first check-back to its sender gets no response.
    HalfMessageExpires,
    /// The simulated relay sends a message before its transaction is decided.
    HeldMessageSent,
    /// Bug: the simulated relay keeps reading outbox rows that were written after its scan started,
    /// so the scan may never end.
    PassWithoutEnd,
    /// The simulated relay leaves a message that was rolled back in the outbox.
    TakenBackMessageStays,
    /// The simulated relay locks the rows that it is sending.
    RelayLocksRows,
    /// Bug: a transaction that begins under a lost named lock continues instead of rolling back.
    WorkOutlivesItsLock,
    /// A transaction commits although its named lock was lost.
    LockNotCheckedAtCommit,
    /// A named lock is handed over as soon as it is decided, while work under it is still being
    /// undone.
    LockPassesBeforeUndo,
    /// A named lock's fencing token comes from the wall clock alone.
    TokensFollowTheClock,
    /// Bug: an idempotency key is freed as soon as its transaction's rollback is decided, before
    /// the undo has finished.
    KeyFreedBeforeUndo,
    /// Bug: a caller that gives a sequence a lower bound gets the numbers just above that bound,
    /// even if they were already allocated.
    SequenceStartsAnew,
    /// Requests keep their local locks while they wait for the shared row locks of a rollback.
    UndoIgnoresSharedLocks,
    /// Bug: a new lease gets the lowest free worker id, even if that id's previous XID range still
    /// reaches into the future.
    WorkerReusedAtOnce,
    /// Bug: a second agent gets its own held branch on a resource that already has one.
    HeldTwice,
    /// Bug: the branch that commits last gets the delegation before the held ones are prepared.
    LastCommitsFirst,
    /// Bug: an action whose work failed counts as done.
    FailedActionCommits,
    /// Bug: an action is canceled while its work may still be running.
    CancelOvertakesAction,
    /// A simulated agent that finds no trace of an open branch assumes that it only read.
    LostSessionOnlyRead,
    /// Bug: a new leader assumes that a held branch is not prepared unless the log has its order.
    EarlyPrepareForgotten,
    /// Bug: a new leader continues after the last logged XID of its predecessor.
    LeadersShareXids,
    /// Bug: a new leader grants the calls of transactions that began under its predecessor.
    NewLeaderGrantsCalls,
    /// Bug: a leader grants calls after a begin that its predecessor has received but not logged.
    ResentBeginIsNew,
    /// Bug: a late release frees a call that another attempt has by now.
    AnyAttemptReleases,
    /// Bug: waiters go ahead while any holder of their turn is blocked, even behind another holder.
    BlockedSharerOpensQueue,
}

impl Bug {
    /// Every bug.
    pub const ALL: [Self; 61] = [
        Self::LockLostInSnapshot,
        Self::DeadlineLostInSnapshot,
        Self::LateOutcomeCounts,
        Self::WaiterSkipped,
        Self::WaiterForgotten,
        Self::AttemptReused,
        Self::DecidedTwice,
        Self::RequestIdsForgotten,
        Self::LocksReleasedTooEarly,
        Self::CommitWithoutDone,
        Self::OrdersLostInRestart,
        Self::UndoneInWrongOrder,
        Self::CyclesAllowed,
        Self::OvertakersMisjudged,
        Self::ReadersIgnored,
        Self::EscrowUnbounded,
        Self::LeaseFollowsTheClock,
        Self::BlockedIgnored,
        Self::PreCommitSkipped,
        Self::PreCommitNotAwaited,
        Self::PreCommitWaitsForEver,
        Self::PreCommitBeforeDecision,
        Self::CompensatedInStartOrder,
        Self::StepTooEarly,
        Self::StepInFlightForgotten,
        Self::LateStepEndsCompensation,
        Self::TryInFlightForgotten,
        Self::PrepareInFlightForgotten,
        Self::TryConfirmedInRollback,
        Self::DelegatedTimesOut,
        Self::VoteNotAwaited,
        Self::CommittedWithoutFence,
        Self::ReferenceNotLocked,
        Self::ReferencedNotLocked,
        Self::FailedDeliveryCounts,
        Self::KeysIgnored,
        Self::StuckMessageDropped,
        Self::HalfMessageExpires,
        Self::HeldMessageSent,
        Self::PassWithoutEnd,
        Self::TakenBackMessageStays,
        Self::RelayLocksRows,
        Self::WorkOutlivesItsLock,
        Self::LockNotCheckedAtCommit,
        Self::LockPassesBeforeUndo,
        Self::TokensFollowTheClock,
        Self::KeyFreedBeforeUndo,
        Self::SequenceStartsAnew,
        Self::UndoIgnoresSharedLocks,
        Self::WorkerReusedAtOnce,
        Self::HeldTwice,
        Self::LastCommitsFirst,
        Self::FailedActionCommits,
        Self::CancelOvertakesAction,
        Self::LostSessionOnlyRead,
        Self::EarlyPrepareForgotten,
        Self::LeadersShareXids,
        Self::NewLeaderGrantsCalls,
        Self::ResentBeginIsNew,
        Self::AnyAttemptReleases,
        Self::BlockedSharerOpensQueue,
    ];

    /// Returns the bug's display name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::LockLostInSnapshot => "lock-lost-in-snapshot",
            Self::DeadlineLostInSnapshot => "deadline-lost-in-snapshot",
            Self::LateOutcomeCounts => "late-outcome-counts",
            Self::WaiterSkipped => "waiter-skipped",
            Self::WaiterForgotten => "waiter-forgotten",
            Self::AttemptReused => "attempt-reused",
            Self::DecidedTwice => "decided-twice",
            Self::RequestIdsForgotten => "request-ids-forgotten",
            Self::LocksReleasedTooEarly => "locks-released-too-early",
            Self::CommitWithoutDone => "commit-without-done",
            Self::OrdersLostInRestart => "orders-lost-in-restart",
            Self::UndoneInWrongOrder => "undone-in-wrong-order",
            Self::CyclesAllowed => "cycles-allowed",
            Self::OvertakersMisjudged => "overtakers-misjudged",
            Self::ReadersIgnored => "readers-ignored",
            Self::EscrowUnbounded => "escrow-unbounded",
            Self::LeaseFollowsTheClock => "lease-follows-the-clock",
            Self::BlockedIgnored => "blocked-ignored",
            Self::PreCommitSkipped => "pre-commit-skipped",
            Self::PreCommitNotAwaited => "pre-commit-not-awaited",
            Self::PreCommitWaitsForEver => "pre-commit-waits-for-ever",
            Self::PreCommitBeforeDecision => "pre-commit-before-decision",
            Self::CompensatedInStartOrder => "compensated-in-start-order",
            Self::StepTooEarly => "step-too-early",
            Self::StepInFlightForgotten => "step-in-flight-forgotten",
            Self::LateStepEndsCompensation => "late-step-ends-compensation",
            Self::TryInFlightForgotten => "try-in-flight-forgotten",
            Self::PrepareInFlightForgotten => "prepare-in-flight-forgotten",
            Self::TryConfirmedInRollback => "try-confirmed-in-rollback",
            Self::DelegatedTimesOut => "delegated-times-out",
            Self::VoteNotAwaited => "vote-not-awaited",
            Self::CommittedWithoutFence => "committed-without-fence",
            Self::ReferenceNotLocked => "reference-not-locked",
            Self::ReferencedNotLocked => "referenced-not-locked",
            Self::FailedDeliveryCounts => "failed-delivery-counts",
            Self::KeysIgnored => "keys-ignored",
            Self::StuckMessageDropped => "stuck-message-dropped",
            Self::HalfMessageExpires => "half-message-expires",
            Self::HeldMessageSent => "held-message-sent",
            Self::PassWithoutEnd => "pass-without-end",
            Self::TakenBackMessageStays => "taken-back-message-stays",
            Self::RelayLocksRows => "relay-locks-rows",
            Self::WorkOutlivesItsLock => "work-outlives-its-lock",
            Self::LockNotCheckedAtCommit => "lock-not-checked-at-commit",
            Self::LockPassesBeforeUndo => "lock-passes-before-undo",
            Self::TokensFollowTheClock => "tokens-follow-the-clock",
            Self::KeyFreedBeforeUndo => "key-freed-before-undo",
            Self::SequenceStartsAnew => "sequence-starts-anew",
            Self::UndoIgnoresSharedLocks => "undo-ignores-shared-locks",
            Self::WorkerReusedAtOnce => "worker-reused-at-once",
            Self::HeldTwice => "held-twice",
            Self::LastCommitsFirst => "last-commits-first",
            Self::FailedActionCommits => "failed-action-commits",
            Self::CancelOvertakesAction => "cancel-overtakes-action",
            Self::LostSessionOnlyRead => "lost-session-only-read",
            Self::EarlyPrepareForgotten => "early-prepare-forgotten",
            Self::LeadersShareXids => "leaders-share-xids",
            Self::NewLeaderGrantsCalls => "new-leader-grants-calls",
            Self::ResentBeginIsNew => "resent-begin-is-new",
            Self::AnyAttemptReleases => "any-attempt-releases",
            Self::BlockedSharerOpensQueue => "blocked-sharer-opens-queue",
        }
    }
}

static PLANTED: AtomicU8 = AtomicU8::new(0);

/// Enables one bug for the whole process and disables the previous one.
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(0, |bug| bug as u8), Relaxed);
}

/// Returns whether this bug is enabled.
#[must_use]
pub fn is(bug: Bug) -> bool {
    PLANTED.load(Relaxed) == bug as u8
}

pub(crate) fn any() -> bool {
    PLANTED.load(Relaxed) != 0
}

/// Returns whether the enabled bug makes a rollback skip the branches of this mode that have not
/// reported phase one.
pub(crate) fn forgets(mode: Mode) -> bool {
    is(match mode {
        Mode::Saga => Bug::StepInFlightForgotten,
        Mode::Tcc => Bug::TryInFlightForgotten,
        Mode::Xa => Bug::PrepareInFlightForgotten,
        Mode::At | Mode::ThreePhase | Mode::Message | Mode::Lock => return false,
    })
}
