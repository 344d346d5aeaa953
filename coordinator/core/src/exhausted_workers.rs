//! Revokes the leases on worker ids whose XIDs are exhausted.
//!
//! Earlier versions logged any wall time, however far in the future, and a worker's XID range never
//! moves back. An id exhausted in that way is never leased again, but a process may still hold it.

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
    /// Returns the commands that end the leases on exhausted ("spoilt") worker ids; usually none.
    #[must_use]
    pub fn set_spoilt_workers_aside(&self) -> Vec<Command> {
        let end = |(&process, &worker)| {
            let record = &self.workers[&worker];
            // Wait until the worker has no undecided transaction, which ending its lease would roll
            // back.
            let can_end = record.is_exhausted() && record.undecided.is_empty();
            can_end.then_some(Command::EndLease(EndLease { process, worker }))
        };
        self.leased.iter().filter_map(end).collect()
    }
}
