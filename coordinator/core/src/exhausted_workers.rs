//! Takes worker ids whose XIDs are used up away from clients.
//!
//! Earlier versions logged whatever the clock showed, and a range never moves back. Such an id is
//! never leased again, but a process may still hold it.

use alloc::vec::Vec;

use crate::{
    command::{Command, EndLease},
    state::State,
    worker::Worker,
};

/// A day before the time part of an XID overflows.
const LAST_CEILING_MS: u64 = (1 << 41) - 86_400_000;

impl Worker {
    pub(crate) fn is_exhausted(&self) -> bool {
        self.unused_from_ms() > LAST_CEILING_MS
    }
}

impl State {
    /// Returns the commands that end the leases on used-up worker ids; usually none.
    #[must_use]
    pub fn set_spoilt_workers_aside(&self) -> Vec<Command> {
        let end = |(&process, &worker)| {
            let record = &self.workers[&worker];
            // The end of a lease would roll back the transactions that are still open.
            let can_end = record.is_exhausted() && record.undecided.is_empty();
            can_end.then_some(Command::EndLease(EndLease { process, worker }))
        };
        self.leased.iter().filter_map(end).collect()
    }
}
