//! Tracks the processes that generate XIDs and their leased ranges.

use alloc::{collections::BTreeSet, sync::Arc};

use crate::id::{ProcessId, Timestamp, WallTime, WorkerId, Xid};

/// The latest plausible XID timestamp, in the year 2060. A clock beyond it is wrong, and following
/// it would exhaust the XIDs.
pub(crate) const MAX_PLAUSIBLE_MS: u64 = 1 << 40;

/// The record of a worker id, leased or not. It is never deleted, because the next holder's XID
/// range must start above the previous ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Worker {
    /// The first XID timestamp that the current lease may use.
    pub(crate) floor_ms: u64,
    /// The first XID timestamp that no lease has covered yet.
    pub(crate) ceiling_ms: u64,
    pub(crate) lease: Option<Holder>,
    /// The highest XID that was begun with this worker id.
    pub(crate) begun_through: Option<Xid>,
    /// The undecided transactions that were begun with this worker id.
    pub(crate) undecided: BTreeSet<Xid>,
}

impl Worker {
    /// Returns the first XID timestamp that no holder of this worker id could have used. `floor_ms`
    /// exceeds `ceiling_ms` only after a backup was restored.
    pub(crate) fn unused_from_ms(&self) -> u64 {
        self.ceiling_ms.max(self.floor_ms)
    }

    /// Generates the next XID of a worker id that no client holds, above all its earlier XIDs. The
    /// XID follows the wall clock, so that a restore can skip the XIDs of lost log entries. Returns
    /// `None` if the id has no XIDs left.
    pub(crate) fn make_xid(&mut self, id: WorkerId, wall: WallTime) -> Option<Xid> {
        let clock = wall.since_xid_epoch().min(MAX_PLAUSIBLE_MS);
        let by_clock = Xid::first_at(clock.max(self.floor_ms), id)?;
        let next = match self.begun_through {
            Some(last) if last >= by_clock => last.following()?,
            _ => by_clock,
        };
        self.begun_through = Some(next);
        Some(next)
    }
}

impl crate::State {
    /// Whether this process holds a worker id.
    #[must_use]
    pub fn has_lease(&self, process: ProcessId) -> bool {
        self.leased.contains_key(&process)
    }
}

/// The process that holds the lease on a worker id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Holder {
    pub(crate) process: ProcessId,
    pub(crate) name: Arc<str>,
    pub(crate) until: Timestamp,
}
