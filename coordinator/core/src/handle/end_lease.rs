//! Ends a worker's lease and rolls back the transactions that the worker can no longer decide.

use crate::{
    command::EndLease,
    deadline::Timer,
    handle::Context,
    id::WorkerId,
    reply::{Rejection, Reply},
};

impl Context<'_> {
    pub(crate) fn end_lease(&mut self, command: &EndLease) -> Reply {
        if self.state.leased.get(&command.process) != Some(&command.worker) {
            return Reply::Refused(Rejection::LeaseEnded);
        }
        let worker = self.state.workers.get(&command.worker);
        let holder = worker
            .and_then(|w| w.lease.as_ref())
            .expect("a leased worker has a holder");
        self.state
            .deadlines
            .disarm(holder.until, Timer::Lease(command.worker));
        self.on_lease_end(command.worker);
        Reply::Ok
    }

    /// Frees the worker id and expires its undecided transactions. The lease's timer must already
    /// be disarmed.
    pub(super) fn on_lease_end(&mut self, id: WorkerId) {
        let worker = self
            .state
            .workers
            .get_mut(&id)
            .expect("a lease names a known worker");
        let holder = worker.lease.take().expect("a leased worker has a holder");
        let undecided = worker.undecided.clone();
        self.state.leased.remove(&holder.process);
        self.state.free_workers.insert(id);
        // There may be very many transactions, so only move their deadlines to now. `Expire` then
        // rolls them back in batches.
        let now = self.state.now;
        for xid in undecided {
            let transaction = self.transaction_mut(xid);
            // A saga that commits automatically needs no worker, so it outlives the lease and keeps
            // its own deadline.
            if transaction.commits_by_itself() {
                continue;
            }
            transaction.lease_ended = true;
            self.move_deadline(xid, now);
        }
    }
}
