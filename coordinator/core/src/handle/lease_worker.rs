//! Leases a worker id, which grants a range of XIDs that has never been used.

use alloc::sync::Arc;

use super::{free_worker::Purpose, size};
use crate::{
    command::LeaseWorker,
    deadline::Timer,
    handle::Context,
    id::{ProcessId, WorkerId},
    limits::{LEASE_TTL_MS, MIN_LEASE_RANGE_MS},
    reply::{Lease, Rejection, Reply},
    worker::{Holder, Worker},
};

impl Context<'_> {
    pub(crate) fn lease_worker(&mut self, command: &LeaseWorker) -> Reply {
        match self.try_lease(command) {
            Ok(lease) => Reply::Leased(lease),
            Err(rejection) => Reply::Refused(rejection),
        }
    }

    fn try_lease(&mut self, command: &LeaseWorker) -> Result<Lease, Rejection> {
        size::name("a client's name", &command.name)?;
        match (
            self.state.leased.get(&command.process).copied(),
            command.worker,
        ) {
            // A retry of the initial request gets the lease that was already granted.
            (Some(worker), None) => Ok(self.renew(worker)),
            (Some(worker), Some(asked)) if worker == asked => Ok(self.renew(worker)),
            // The lease that the process names has ended. Refuse the renewal, so that the process
            // stops generating XIDs under that lease.
            (_, Some(_)) => Err(Rejection::LeaseEnded),
            (None, None) => {
                let id = self.take_free_worker(Purpose::Xids)?;
                Ok(self.grant_lease(id, command.process, &command.name))
            }
        }
    }

    pub(crate) fn lease_for_ids(&mut self, process: ProcessId) -> Reply {
        if let Some(&worker) = self.state.leased.get(&process) {
            return Reply::Leased(self.renew(worker));
        }
        match self.take_free_worker(Purpose::Ids) {
            Ok(id) => Reply::Leased(self.grant_lease(id, process, "ids")),
            Err(rejection) => Reply::Refused(rejection),
        }
    }

    fn renew(&mut self, id: WorkerId) -> Lease {
        let reach_ms = self.reach_ms();
        let until = self.state.now.plus(u64::from(LEASE_TTL_MS));
        let worker = self
            .state
            .workers
            .get_mut(&id)
            .expect("a lease names a known worker");
        let holder = worker.lease.as_mut().expect("a leased worker has a holder");
        self.state.deadlines.disarm(holder.until, Timer::Lease(id));
        let until_before = core::mem::replace(&mut holder.until, until);
        self.state.deadlines.arm(until, Timer::Lease(id));
        // If the wall clock was set back, the lease's XID range still grows as fast as time passes.
        let grown_ms = worker.ceiling_ms + until.since(until_before);
        // Give the XID range a minimum size, because restoring a backup leaves the range empty.
        let least_ms = worker.floor_ms + MIN_LEASE_RANGE_MS;
        worker.ceiling_ms = reach_ms.max(grown_ms).max(least_ms);
        lease(id, worker)
    }

    fn grant_lease(&mut self, id: WorkerId, process: ProcessId, name: &str) -> Lease {
        let until = self.state.now.plus(u64::from(LEASE_TTL_MS));
        let worker = self.state.workers.entry(id).or_default();
        worker.lease = Some(Holder {
            process,
            name: Arc::from(name),
            until,
        });
        let lease = lease(id, worker);
        self.state.deadlines.arm(until, Timer::Lease(id));
        self.state.leased.insert(process, id);
        lease
    }
}

fn lease(id: WorkerId, worker: &Worker) -> Lease {
    Lease {
        worker: id,
        floor_ms: worker.floor_ms,
        ceiling_ms: worker.ceiling_ms,
        ttl_ms: LEASE_TTL_MS,
        begun_through: worker.begun_through,
    }
}
