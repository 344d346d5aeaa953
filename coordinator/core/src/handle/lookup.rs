//! Looks up the transaction that a command refers to.

use crate::{
    handle::Context,
    id::Xid,
    reply::{Rejection, Whereabouts},
    status::{BranchStatus, Event, Status},
    transaction::{Branch, Transaction},
};

impl Context<'_> {
    /// Returns the transaction, or a rejection that says whether it is no longer retained or has
    /// not begun yet.
    pub(super) fn known(&mut self, xid: Xid) -> Result<&mut Transaction, Rejection> {
        match self.state.whereabouts(xid) {
            Whereabouts::Known => Ok(self.transaction_mut(xid)),
            Whereabouts::NotBegun => Err(Rejection::NotBegun),
            Whereabouts::Forgotten => Err(Rejection::Forgotten),
        }
    }

    /// Returns a transaction that must exist, because one of the state's indexes refers to it.
    pub(super) fn transaction_mut(&mut self, xid: Xid) -> &mut Transaction {
        self.state
            .transactions
            .get_mut(xid)
            .expect("an index of the state names only known transactions")
    }

    /// Applies `event` to a transaction's status, and updates the index by status.
    pub(super) fn transition(&mut self, xid: Xid, event: Event) -> Status {
        let transaction = self.transaction_mut(xid);
        let before = transaction.status;
        transaction.transition(event);
        let after = transaction.status;
        self.state.transactions.status_changed(xid, before, after);
        after
    }

    /// Resumes a stuck transaction once none of its branches is stuck.
    pub(super) fn unstick(&mut self, xid: Xid) {
        let transaction = self.transaction_mut(xid);
        let is_stuck = |b: &Branch| b.status == BranchStatus::Stuck;
        if matches!(transaction.status, Status::Stuck(_)) && !transaction.unfinished().any(is_stuck)
        {
            self.transition(xid, Event::Repaired);
        }
    }
}
