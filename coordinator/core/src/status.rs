//! The status transitions of transactions and branches. No other code changes a status.

use crate::reply::Decision;

/// A transaction's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Open: branches may register.
    Active,
    /// Decided to commit. 3PC branches are being notified while the others are being finished. Only
    /// transactions with 3PC branches that voted yes have this status.
    PreCommitted,
    /// Decided to commit; branches are being finished.
    Committing,
    /// Every branch is finished.
    Committed,
    /// Decided to roll back; branches are being undone.
    RollingBack,
    /// Every branch is undone.
    RolledBack,
    /// Decided, but at least one branch needs manual repair.
    Stuck(Decision),
    /// A commit was requested, and the only branch, or the one that commits last, was ordered to
    /// commit in one phase. Its database's response is the decision, and nothing else can decide
    /// the transaction.
    Delegated,
}

/// An event that changes a transaction's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Decide(Decision),
    /// The commit is decided, and 3PC branches must be pre-committed first.
    DecidePreCommit,
    /// The decision is delegated to the branch that commits in one phase.
    Delegate,
    /// All 3PC branches have acknowledged the pre-commit, or the wait for them has ended.
    PreCommitIsOver,
    /// A branch needs manual repair.
    GetStuck,
    /// No branch needs manual repair anymore.
    Repaired,
    /// The last branch is finished.
    End,
}

impl Status {
    /// The status that stands for every stuck transaction when listing by status, whether it was
    /// committing or rolling back.
    pub const STUCK: Self = Self::Stuck(Decision::RollBack);

    /// Every status by which transactions can be listed. Stuck appears once, for both decisions.
    pub const ALL: [Self; 8] = [
        Self::Active,
        Self::Delegated,
        Self::PreCommitted,
        Self::Committing,
        Self::Committed,
        Self::RollingBack,
        Self::RolledBack,
        Self::STUCK,
    ];

    /// Returns the status after `event`, or `None` for an invalid transition, which is a caller's
    /// bug.
    pub(crate) const fn next(self, event: Event) -> Option<Self> {
        match (self, event) {
            (Self::Active, Event::Decide(Decision::Commit)) => Some(Self::Committing),
            (Self::Active, Event::Decide(Decision::RollBack)) => Some(Self::RollingBack),
            (Self::Active | Self::Delegated, Event::DecidePreCommit) => Some(Self::PreCommitted),
            (Self::Active, Event::Delegate) => Some(Self::Delegated),
            (Self::Delegated, Event::Decide(Decision::Commit)) => Some(Self::Committing),
            (Self::Delegated, Event::Decide(Decision::RollBack)) => Some(Self::RollingBack),
            (Self::PreCommitted, Event::PreCommitIsOver) => Some(Self::Committing),
            (Self::Committing, Event::GetStuck) => Some(Self::Stuck(Decision::Commit)),
            (Self::RollingBack, Event::GetStuck) => Some(Self::Stuck(Decision::RollBack)),
            (Self::Stuck(decision), Event::GetStuck) => Some(Self::Stuck(decision)),
            (Self::Stuck(Decision::Commit), Event::Repaired) => Some(Self::Committing),
            (Self::Stuck(Decision::RollBack), Event::Repaired) => Some(Self::RollingBack),
            (Self::Committing, Event::End) => Some(Self::Committed),
            (Self::RollingBack, Event::End) => Some(Self::RolledBack),
            (
                Self::Active,
                Event::PreCommitIsOver | Event::GetStuck | Event::Repaired | Event::End,
            )
            // A delegated transaction never becomes stuck. Failures are retried, because an
            // operator cannot decide it.
            | (
                Self::Delegated,
                Event::Delegate
                | Event::PreCommitIsOver
                | Event::GetStuck
                | Event::Repaired
                | Event::End,
            )
            // The pre-commit phase is always ended before a transaction becomes stuck.
            | (
                Self::PreCommitted,
                Event::Decide(_)
                | Event::DecidePreCommit
                | Event::Delegate
                | Event::GetStuck
                | Event::Repaired
                | Event::End,
            )
            | (
                Self::Committing | Self::RollingBack,
                Event::Decide(_)
                | Event::DecidePreCommit
                | Event::Delegate
                | Event::PreCommitIsOver
                | Event::Repaired,
            )
            | (
                Self::Stuck(_),
                Event::Decide(_)
                | Event::DecidePreCommit
                | Event::Delegate
                | Event::PreCommitIsOver
                | Event::End,
            )
            | (
                Self::Committed | Self::RolledBack,
                Event::Decide(_)
                | Event::DecidePreCommit
                | Event::Delegate
                | Event::PreCommitIsOver
                | Event::GetStuck
                | Event::Repaired
                | Event::End,
            ) => None,
        }
    }

    /// Returns the decision, if there is one.
    #[must_use]
    pub const fn decision(self) -> Option<Decision> {
        match self {
            Self::Active | Self::Delegated => None,
            Self::PreCommitted | Self::Committing | Self::Committed => Some(Decision::Commit),
            Self::RollingBack | Self::RolledBack => Some(Decision::RollBack),
            Self::Stuck(decision) => Some(decision),
        }
    }

    /// Returns whether every branch is finished.
    #[must_use]
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Committed | Self::RolledBack)
    }
}

/// A branch's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BranchStatus {
    /// The branch has joined, but has not reported its local commit yet.
    Registered,
    /// The branch has finished phase one: its local commit is durable.
    Done,
    /// The branch's local transaction rolled back before the decision, or only read, so the branch
    /// takes no part in the outcome.
    Withdrawn,
    /// Ordered to finish, or waiting for the next attempt.
    Finishing,
    /// The branch has committed or rolled back, as its transaction decided.
    Finished,
    /// Needs manual repair.
    Stuck,
    /// An operator kept the rows as they were and dropped the undo record.
    Accepted,
    /// An operator let the transaction end without committing or rolling back this branch.
    Skipped,
    /// 3PC only: the branch has recorded the commit decision and is waiting for the commit order.
    PreCommitted,
    /// XA only: the branch's statements are done, and its local transaction stays open until the
    /// coordinator chooses between a prepare and a one-phase commit.
    KeptOpen,
    /// Messages only: an operator removed the subscription before delivery.
    Dropped,
}

/// An event that changes a branch's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BranchEvent {
    Done,
    Withdraw,
    /// An order is sent, either the first one or one after a repair.
    Order,
    Finish,
    GetStuck,
    Accept,
    Skip,
    /// The branch acknowledged the pre-commit.
    PreCommit,
    /// The branch's local transaction is kept open.
    KeepOpen,
    /// The subscription that the branch delivers to is removed.
    Drop,
}

impl BranchStatus {
    /// Returns the status after `event`, or `None` for an invalid transition.
    pub(crate) const fn next(self, event: BranchEvent) -> Option<Self> {
        match (self, event) {
            (Self::Registered | Self::KeptOpen, BranchEvent::Done) => Some(Self::Done),
            (Self::Registered | Self::KeptOpen, BranchEvent::Withdraw) => Some(Self::Withdrawn),
            (Self::Registered, BranchEvent::KeepOpen) => Some(Self::KeptOpen),
            (
                Self::Registered | Self::KeptOpen | Self::Done | Self::Stuck | Self::PreCommitted,
                BranchEvent::Order,
            ) => Some(Self::Finishing),
            (Self::Finishing, BranchEvent::PreCommit) => Some(Self::PreCommitted),
            // A success of any attempt is final, even if it arrives after the branch became stuck.
            (Self::Finishing | Self::Stuck | Self::PreCommitted, BranchEvent::Finish) => {
                Some(Self::Finished)
            }
            // A saga step finishes without an order, because a commit leaves it nothing to do.
            (Self::Done, BranchEvent::Finish) => Some(Self::Finished),
            (Self::Finishing, BranchEvent::GetStuck) => Some(Self::Stuck),
            (Self::Finishing, BranchEvent::Accept) => Some(Self::Accepted),
            (Self::Stuck | Self::Finishing, BranchEvent::Skip) => Some(Self::Skipped),
            // A message's branch is still `Done`, not `Finishing`, while it waits behind an earlier
            // message with the same key. It can be dropped then too.
            (Self::Done | Self::Stuck | Self::Finishing, BranchEvent::Drop) => Some(Self::Dropped),
            (
                Self::Registered | Self::KeptOpen,
                BranchEvent::Finish
                | BranchEvent::GetStuck
                | BranchEvent::Accept
                | BranchEvent::Skip
                | BranchEvent::Drop
                | BranchEvent::PreCommit,
            )
            | (Self::KeptOpen, BranchEvent::KeepOpen)
            | (
                Self::Done,
                BranchEvent::KeepOpen
                | BranchEvent::Done
                | BranchEvent::Withdraw
                | BranchEvent::GetStuck
                | BranchEvent::Accept
                | BranchEvent::Skip
                | BranchEvent::PreCommit,
            )
            | (
                Self::Finishing,
                BranchEvent::KeepOpen
                | BranchEvent::Done
                | BranchEvent::Withdraw
                | BranchEvent::Order,
            )
            | (
                Self::Stuck,
                BranchEvent::KeepOpen
                | BranchEvent::Done
                | BranchEvent::Withdraw
                | BranchEvent::GetStuck
                | BranchEvent::Accept
                | BranchEvent::PreCommit,
            )
            | (
                Self::PreCommitted,
                BranchEvent::KeepOpen
                | BranchEvent::Done
                | BranchEvent::Withdraw
                | BranchEvent::GetStuck
                | BranchEvent::Accept
                | BranchEvent::Skip
                | BranchEvent::Drop
                | BranchEvent::PreCommit,
            )
            | (
                Self::Withdrawn | Self::Finished | Self::Accepted | Self::Skipped | Self::Dropped,
                BranchEvent::KeepOpen
                | BranchEvent::Done
                | BranchEvent::Withdraw
                | BranchEvent::Order
                | BranchEvent::Finish
                | BranchEvent::GetStuck
                | BranchEvent::Accept
                | BranchEvent::Skip
                | BranchEvent::Drop
                | BranchEvent::PreCommit,
            ) => None,
        }
    }

    /// Returns whether the branch needs no further orders.
    #[must_use]
    pub const fn is_over(self) -> bool {
        matches!(
            self,
            Self::Withdrawn | Self::Finished | Self::Accepted | Self::Skipped | Self::Dropped
        )
    }

    /// Returns the status's name, as shown to operators and used in the protocol.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Registered => "registered",
            Self::Done => "done",
            Self::Withdrawn => "withdrawn",
            Self::Finishing => "finishing",
            Self::Finished => "finished",
            Self::Stuck => "stuck",
            Self::Accepted => "accepted",
            Self::Skipped => "skipped",
            Self::PreCommitted => "pre-committed",
            Self::KeptOpen => "kept open",
            Self::Dropped => "dropped",
        }
    }
}
