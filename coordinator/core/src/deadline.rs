//! The state machine's timers.

use alloc::collections::BTreeSet;

use crate::{
    id::{BranchId, Timestamp, WorkerId, Xid},
    row_lock::TicketId,
};

/// An event that is due at a certain time. Each timer is armed and disarmed in one place, together
/// with the record that stores its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// An undecided transaction's deadline.
    Deadline(Xid),
    /// A commit request times out while waiting for its branches.
    CommitWait(Xid),
    /// The next attempt to finish a branch.
    Attempt(Xid, BranchId),
    /// An attempt to run a saga step times out.
    StepAnswer(Xid, BranchId),
    /// A request times out while waiting for its row locks.
    LockWait(TicketId),
    /// Requests that arrived before their transaction's begin time out while waiting for it.
    Parked(Xid),
    /// A worker's lease ends.
    Lease(WorkerId),
    /// The wait for 3PC branches to acknowledge their pre-commit times out.
    PreCommit(Xid),
}

/// All armed timers in order of time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deadlines(BTreeSet<(Timestamp, Timer)>);

impl Deadlines {
    pub(crate) fn arm(&mut self, at: Timestamp, timer: Timer) {
        let fresh = self.0.insert((at, timer));
        debug_assert!(fresh, "{timer:?} is armed twice");
    }

    /// Arms a timer while loading a snapshot. Returns false if the timer was already armed.
    #[must_use]
    pub(crate) fn restore(&mut self, at: Timestamp, timer: Timer) -> bool {
        self.0.insert((at, timer))
    }

    pub(crate) fn disarm(&mut self, at: Timestamp, timer: Timer) {
        let armed = self.0.remove(&(at, timer));
        debug_assert!(armed, "{timer:?} was not armed");
    }

    pub(crate) fn next(&self) -> Option<Timestamp> {
        self.0.first().map(|(at, _)| *at)
    }

    /// Removes and returns the earliest timer if it is due.
    pub(crate) fn pop_due(&mut self, now: Timestamp) -> Option<Timer> {
        (self.0.first()?.0 <= now).then(|| self.0.pop_first().map(|(_, timer)| timer))?
    }
}
