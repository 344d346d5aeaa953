//! Keeps worker ids whose XIDs are used up away from clients.
//!
//! Earlier versions logged whatever the clock showed, and a range never moves back. The leader
//! leases such ids to processes that do not exist. That takes only ordinary commands, so members of
//! every version arrive at the same state.

use alloc::{string::String, vec::Vec};

use crate::{
    command::{Command, EndLease, LeaseWorker},
    id::{ProcessId, WorkerId},
    state::State,
    worker::Worker,
};

/// A day before the time part of an XID overflows.
const LAST_CEILING_MS: u64 = (1 << 41) - 86_400_000;
/// Plus a worker id: the process that keeps it. Real processes have random ids.
const KEEPERS: u64 = 0xacce_de00_5e7a_0000;

fn is_spoilt(worker: &Worker) -> bool {
    worker.ceiling_ms > LAST_CEILING_MS
}

fn keeper(id: WorkerId) -> ProcessId {
    ProcessId(KEEPERS + u64::from(id.0))
}

fn is_keeper(process: ProcessId) -> bool {
    (keeper(WorkerId(0)).0..=keeper(WorkerId::MAX).0).contains(&process.0)
}

fn lease(process: ProcessId, worker: Option<WorkerId>) -> Command {
    Command::LeaseWorker(LeaseWorker {
        process,
        name: String::from("set aside"),
        worker,
    })
}

fn end(process: ProcessId, worker: WorkerId) -> Command {
    Command::EndLease(EndLease { process, worker })
}

impl State {
    /// Returns the commands that keep used-up worker ids from clients for one lease period; usually
    /// none. If other leases are logged before them, the next call corrects the result.
    #[must_use]
    pub fn set_spoilt_workers_aside(&self) -> Vec<Command> {
        let (mut commands, mut free) = (Vec::new(), Vec::new());
        for (&id, worker) in &self.workers {
            match worker.lease.as_ref().map(|holder| holder.process) {
                None if self.free_workers.contains(&id) => free.push((id, is_spoilt(worker))),
                Some(process) if process == keeper(id) && is_spoilt(worker) => {
                    commands.push(lease(process, Some(id)));
                }
                // The end of a lease would roll back the transactions that are still open.
                Some(process)
                    if is_keeper(process) || is_spoilt(worker) && worker.undecided.is_empty() =>
                {
                    commands.push(end(process, id));
                    free.push((id, is_spoilt(worker)));
                }
                _ => {}
            }
        }
        // A new lease gets the lowest free id, so the sound ones below are taken and given back.
        let last = free.iter().rposition(|(_, spoilt)| *spoilt);
        free.truncate(last.map_or(0, |last| last + 1));
        commands.extend(free.iter().map(|(id, _)| lease(keeper(*id), None)));
        let sound = free.iter().filter(|(_, spoilt)| !spoilt);
        commands.extend(sound.map(|(id, _)| end(keeper(*id), *id)));
        commands
    }
}
