//! Records events in a transaction's timeline and notifies the observer.

use super::size;
use crate::{
    command::Problem,
    handle::Context,
    id::{BranchId, Xid},
    limits::{FAILED_ATTEMPTS_KEPT, FAILED_REASON_BYTES},
    reply::Rejection,
    row_lock::Ticket,
    timeline::{After, BranchTimes, Happening},
};

impl Context<'_> {
    pub(super) fn note_decided(&mut self, xid: Xid) {
        if let Some(transaction) = self.state.transactions.get_mut(xid) {
            transaction.decided = Some(transaction.after(self.state.now));
            (self.observer)(transaction, Happening::Decided);
        }
    }

    pub(super) fn note_waited(&mut self, ticket: &Ticket, refused: Option<&Rejection>) {
        if let Some(transaction) = self.state.transactions.get(ticket.lock_request.xid()) {
            let waited = Happening::Waited {
                request: ticket.lock_request.request(),
                resource: ticket.lock_request.resource(),
                ms: self.state.now.since(ticket.since),
                refused,
            };
            (self.observer)(transaction, waited);
        }
    }

    pub(super) fn note_done(&mut self, xid: Xid, id: BranchId) {
        self.note(xid, id, None, |times, now| times.done = Some(now));
    }

    /// Records that an order was sent. The new attempt replaces any attempt still in flight.
    pub(super) fn note_ordered(&mut self, xid: Xid, id: BranchId) {
        self.note(xid, id, None, |times, now| times.ordered = Some(now));
    }

    pub(super) fn note_answered(&mut self, xid: Xid, id: BranchId) {
        self.note(xid, id, None, |_, _| ());
    }

    pub(super) fn note_failed(&mut self, xid: Xid, id: BranchId, problem: &Problem) {
        self.note(xid, id, Some(problem), |times, now| {
            let failed = times.failed.get_or_insert_default();
            if failed.at.len() >= FAILED_ATTEMPTS_KEPT {
                failed.at.remove(0);
            }
            failed.at.push(now);
            failed.reason = size::truncate(&problem.reason, FAILED_REASON_BYTES);
        });
    }

    pub(super) fn note_over(&mut self, xid: Xid, id: BranchId) {
        self.note(xid, id, None, |times, now| times.over = Some(now));
    }

    pub(super) fn note_repaired(&mut self, xid: Xid) {
        if let Some(transaction) = self.state.transactions.get(xid)
            && let Some(repair) = transaction.repairs.last()
        {
            (self.observer)(transaction, Happening::Repaired(repair));
        }
    }

    /// Updates a branch's event times and notifies the observer, which feeds metrics and traces. If
    /// an attempt was in flight, it is reported as ended.
    fn note(
        &mut self,
        xid: Xid,
        id: BranchId,
        problem: Option<&Problem>,
        change: impl FnOnce(&mut BranchTimes, After),
    ) -> Option<()> {
        let transaction = self.state.transactions.get_mut(xid)?;
        let now = transaction.after(self.state.now);
        let times = &mut transaction.branch_mut(id)?.times;
        let ordered = times.ordered.take();
        change(times, now);
        let branch = transaction.branch(id)?;
        if let Some(ordered) = ordered {
            (self.observer)(
                transaction,
                Happening::Attempted {
                    branch,
                    ordered,
                    problem,
                },
            );
        }
        if branch.times.over.is_some() {
            (self.observer)(transaction, Happening::Over(branch));
        }
        Some(())
    }
}
