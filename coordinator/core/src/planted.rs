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
    /// Row locks of a branch are not restored from a snapshot.
    LockLostInSnapshot = 1,
    /// The deadline of a transaction is not restored from a snapshot.
    DeadlineLostInSnapshot,
    /// The outcome of an old attempt from a former leader is accepted.
    LateOutcomeCounts,
    /// A request acquires free rows ahead of earlier waiters.
    WaiterSkipped,
    /// Released rows are not granted to waiters.
    WaiterForgotten,
    /// A retry reuses the previous attempt number.
    AttemptReused,
    /// A transaction that timed out is decided again by a commit request.
    DecidedTwice,
    /// Request ids are not looked up.
    RequestIdsForgotten,
    /// The row locks of a rollback are released when it is decided.
    LocksReleasedTooEarly,
    /// A commit is decided although a branch is not done.
    CommitWithoutDone,
    /// A new leader does not resend outstanding orders.
    OrdersLostInRestart,
    /// The first branch of a resource is undone first.
    UndoneInWrongOrder,
    /// Deadlock detection is disabled.
    CyclesAllowed,
    /// A request that bypasses a queue is treated as waiting for everything ahead of it.
    OvertakersMisjudged,
    /// Writers ignore shared locks.
    ReadersIgnored,
    /// Escrow is granted as if every transaction will commit.
    EscrowUnbounded,
    /// A lease starts at the wall-clock time instead of above the previous lease.
    LeaseFollowsTheClock,
    /// Waiters are not refused when their holder is blocked in a database.
    BlockedIgnored,
    /// 3PC branches are ordered to commit without a pre-commit.
    PreCommitSkipped,
    /// The first pre-commit acknowledgment lets all 3PC branches commit.
    PreCommitNotAwaited,
    /// An unreachable 3PC branch blocks the others forever.
    PreCommitWaitsForEver,
    /// A 3PC branch that votes yes is pre-committed before the decision.
    PreCommitBeforeDecision,
    /// The first step of a saga is compensated first.
    CompensatedInStartOrder,
    /// A step starts before one of its dependencies is done.
    StepTooEarly,
    /// A step that is in flight when the rollback is decided is treated as never started.
    StepInFlightForgotten,
    /// A step's late success is mistaken for the success of its compensation.
    LateStepEndsCompensation,
    /// A try that has not reported when the rollback is decided is treated as never started.
    TryInFlightForgotten,
    /// A prepare that has not reported when the rollback is decided is treated as never started.
    PrepareInFlightForgotten,
    /// A rollback confirms a try.
    TryConfirmedInRollback,
    /// A delegated transaction is rolled back at its deadline.
    DelegatedTimesOut,
    /// A branch that is kept open counts as prepared as soon as it is ordered to prepare.
    VoteNotAwaited,
    /// The simulated agent commits in one phase without writing a fence, so the commit cannot be
    /// detected.
    CommittedWithoutFence,
    /// The simulated agent does not lock the row that its own row references.
    ReferenceNotLocked,
    /// The simulated agent deletes or inserts a row that others may reference, without locking its
    /// existence.
    ReferencedNotLocked,
    /// A failed delivery of a message without a key is treated as done.
    FailedDeliveryCounts,
    /// Messages with the same key are delivered concurrently.
    KeysIgnored,
    /// A stuck message is dropped without being counted.
    StuckMessageDropped,
    /// A half message is dropped when its first check gets no response.
    HalfMessageExpires,
    /// The simulated relay sends a message before its transaction is decided.
    HeldMessageSent,
    /// The simulated relay keeps reading rows that were written after its pass started.
    PassWithoutEnd,
    /// The simulated relay leaves a message that was rolled back in the outbox.
    TakenBackMessageStays,
    /// The simulated relay locks the rows that it is sending.
    RelayLocksRows,
    /// A transaction that begins under a lost named lock continues without it.
    WorkOutlivesItsLock,
    /// A transaction commits although its named lock was lost.
    LockNotCheckedAtCommit,
    /// A named lock is handed over as soon as it is decided, while work under it is still being
    /// undone.
    LockPassesBeforeUndo,
    /// A named lock's fencing token comes from the wall clock alone.
    TokensFollowTheClock,
    /// A key is free as soon as its rollback is decided.
    KeyFreedBeforeUndo,
    /// A caller that specifies a lower bound gets the numbers just above it, even if they were
    /// already allocated.
    SequenceStartsAnew,
    /// Requests keep their local locks while they wait for the shared row locks of a rollback.
    UndoIgnoresSharedLocks,
    /// A new lease gets the lowest free worker id, even if its last range is not over.
    WorkerReusedAtOnce,
}

impl Bug {
    /// Every bug.
    pub const ALL: [Self; 50] = [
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

/// Returns whether the enabled bug makes a rollback skip this mode's unreported branches.
pub(crate) fn forgets(mode: Mode) -> bool {
    is(match mode {
        Mode::Saga => Bug::StepInFlightForgotten,
        Mode::Tcc => Bug::TryInFlightForgotten,
        Mode::Xa => Bug::PrepareInFlightForgotten,
        Mode::At | Mode::ThreePhase | Mode::Message | Mode::Lock => return false,
    })
}
