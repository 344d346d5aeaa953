//! Prevents a rollback from being blocked by a request that is waiting for it.
//!
//! The undo needs database locks on the rows that its branch changed, and also on its shared rows:
//! restoring a child row requires its parent. A request that holds such a local lock while waiting
//! for the rollback's row lock is refused.

use crate::{
    handle::Context, id::Xid, reply::Rejection, row_lock::LockRequest, status::Status,
    transaction::Branch,
};

impl Context<'_> {
    /// Returns the refusal for a new request that would hold local locks while it waits for a
    /// transaction that is rolling back.
    pub(super) fn undo_conflict(&self, lock_request: &LockRequest) -> Option<Rejection> {
        if !lock_request.holds_local_locks() {
            return None;
        }
        let undoing = |xid: &Xid| {
            let transaction = self.state.transactions.get(*xid);
            // A delegated transaction already has all the local locks that it needs.
            transaction.is_some_and(|t| !matches!(t.status, Status::Active | Status::Delegated))
        };
        let locks = &self.state.locks;
        let mut holder = locks.writers(lock_request).find(undoing);
        if holder.is_none() && self.state.undo_needs_shared_rows() {
            holder = locks.blocking_readers(lock_request, None).find(undoing);
        }
        holder.map(|holder| Rejection::HolderRollingBack { holder })
    }

    /// Refuses the waiting requests whose local locks the undo of this branch needs.
    pub(super) fn refuse_undo_blockers(&mut self, holder: Xid, branch: &Branch) {
        let (resource, rows) = (&branch.resource, &branch.locks);
        let behind_changed = self.state.locks.queued_behind(resource, rows);
        let mut queued = behind_changed.clone();
        if self.state.undo_needs_shared_rows() {
            let keys = rows.iter().map(|lock| &lock.key);
            queued.extend(self.state.locks.queued_for(resource, keys));
        }
        for id in queued {
            let locks = &self.state.locks;
            let blocks_undo = |lock_request: &LockRequest| {
                let mut readers = locks.blocking_readers(lock_request, Some(id));
                lock_request.holds_local_locks()
                    && lock_request.xid() != holder
                    && (behind_changed.contains(&id) || readers.any(|reader| reader == holder))
            };
            if locks
                .ticket(id)
                .is_some_and(|t| blocks_undo(&t.lock_request))
            {
                self.refuse_ticket(id, Rejection::HolderRollingBack { holder });
            }
        }
    }
}
