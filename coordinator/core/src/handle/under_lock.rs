//! Handles transactions under a named lock, which commit only while it is held and delay its
//! release until they end.

use alloc::vec::Vec;

use super::size;
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    command::Begin,
    handle::Context,
    id::{BranchId, Xid},
    limits::MAX_LOCK_DEPTH,
    named_lock::BeginUnderLock,
    reply::{Reply, RollBackReason},
    status::{BranchEvent, Status},
};

/// A named lock is a transaction with a single branch, which holds the row lock on the lock's name.
/// This is the number of that branch.
const NAME: BranchId = BranchId(1);

impl Context<'_> {
    pub(crate) fn begin_under_lock(
        &mut self,
        BeginUnderLock { begin, lock }: BeginUnderLock,
    ) -> Reply {
        let depth = self.state.locks_from(Some(lock)).count();
        if let Err(rejection) = size::check("the lock nesting depth", depth, MAX_LOCK_DEPTH) {
            return Reply::Refused(rejection);
        }
        // Make the lock the parent by default, so that deadlock detection knows that the lock's
        // holder waits for this transaction.
        let parent = begin.parent.or(Some(lock));
        self.begin_under(&Begin { parent, ..begin }, Some(lock))
    }

    /// Attaches a newly begun transaction to a named lock, or rolls it back if the lock is not
    /// held.
    pub(super) fn enter_lock(&mut self, xid: Xid, lock: Xid) {
        let is_held = self
            .state
            .transaction(lock)
            .is_some_and(|known| known.holds_lock());
        if is_held && !self.state.has_lost_a_lock(lock) {
            self.transaction_mut(xid).under = Some(lock);
            self.state.under_locks.entry(lock).or_default().insert(xid);
        } else {
            #[cfg(feature = "planted-bugs")]
            if planted::is(Bug::WorkOutlivesItsLock) {
                return;
            }
            self.decide_roll_back(xid, RollBackReason::LockLost);
        }
    }

    /// Rolls back the transaction if it has lost a named lock. Every path to a commit must call
    /// this first.
    pub(super) fn roll_back_without_lock(&mut self, xid: Xid) -> Option<Reply> {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::LockNotCheckedAtCommit) {
            return None;
        }
        let is_lost = self.state.has_lost_a_lock(xid);
        is_lost.then(|| self.decide_roll_back(xid, RollBackReason::LockLost))
    }

    /// Expires the active transactions under a lock that was released or lost. There may be very
    /// many, so this only moves their deadlines to now, and `Expire` rolls them back in batches.
    pub(super) fn end_work_under(&mut self, lock: Xid) {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::LockNotCheckedAtCommit) {
            return;
        }
        for xid in self.state.work_under(lock).collect::<Vec<_>>() {
            if self.transaction_mut(xid).status == Status::Active {
                self.move_deadline(xid, self.now());
            }
        }
    }

    /// Releases a named lock whose transaction is decided, so that the next waiter can acquire it.
    /// Returns false, and keeps the lock, while a transaction that runs under it has not ended.
    pub(super) fn release_named_lock(&mut self, lock: Xid) -> bool {
        let is_busy = self.state.under_locks.contains_key(&lock);
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::LockPassesBeforeUndo) {
            self.release_branch(lock, NAME);
        }
        let branch = self.transaction_mut(lock).branch_mut(NAME);
        if let Some(branch) = branch.filter(|branch| !is_busy && !branch.status.is_over()) {
            branch.transition(BranchEvent::Finish);
            self.note_over(lock, NAME);
            self.release_branch(lock, NAME);
        }
        !is_busy
    }

    /// Detaches an ended transaction from its named lock. If the lock was already released or lost,
    /// it ends together with the last transaction under it.
    pub(super) fn leave_lock(&mut self, xid: Xid, lock: Xid) {
        if let Some(work) = self.state.under_locks.get_mut(&lock)
            && work.remove(&xid)
            && work.is_empty()
        {
            self.state.under_locks.remove(&lock);
            self.end_if_over(lock);
        }
    }
}
