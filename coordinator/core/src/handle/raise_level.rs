//! Enables the rules of a newer version. Earlier entries still replay as they were first applied.

use alloc::vec::Vec;

use crate::{
    handle::Context,
    reply::{Decision, Reply},
    state::State,
    transaction::Transaction,
    turn::TurnRules,
};

impl Context<'_> {
    pub(crate) fn raise_level(&mut self, level: u32) -> Reply {
        let before = self.state.turn_rules();
        self.state.level = self.state.level.max(level);
        if self.state.turn_rules().frees_xa_rollbacks && !before.frees_xa_rollbacks {
            // XA rollbacks that were waiting for their turn have left the sequence, so no other
            // branch's end would trigger them. Order them now.
            let open = self.state.transactions.open();
            let rolling_back = open.filter(|t| t.decision() == Some(Decision::RollBack));
            for xid in rolling_back.map(Transaction::xid).collect::<Vec<_>>() {
                self.order_ready_branches(xid);
            }
        }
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

    pub(crate) fn turn_rules(&self) -> TurnRules {
        TurnRules {
            orders_calls: self.level >= 6,
            frees_xa_rollbacks: self.level >= 9,
        }
    }
}
