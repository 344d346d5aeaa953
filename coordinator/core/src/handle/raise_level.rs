//! Enables the rules of a newer version. Earlier entries still replay as they were first applied.

use crate::{handle::Context, reply::Reply, state::State};

impl Context<'_> {
    pub(crate) fn raise_level(&mut self, level: u32) -> Reply {
        self.state.level = self.state.level.max(level);
        Reply::Ok
    }
}

impl State {
    /// Whether a rollback refuses the requests that wait for its shared row locks.
    pub(crate) fn undo_needs_shared_rows(&self) -> bool {
        #[cfg(feature = "planted-bugs")]
        if crate::planted::is(crate::planted::Bug::UndoIgnoresSharedLocks) {
            return false;
        }
        self.level >= 6
    }

    /// Whether a subscriber's outage uses up no attempts, and may overfill its backlog for a while.
    pub(crate) fn tolerates_outages(&self) -> bool {
        self.level >= 7
    }

    /// Whether new leases stay within a range of the clock, and the state records the wall time.
    pub(crate) fn ranges_follow_the_clock(&self) -> bool {
        self.level >= 8
    }

    /// Whether called branches of TCC and XA are finished one at a time.
    pub(crate) fn calls_in_turn(&self) -> bool {
        self.level >= 6
    }
}
