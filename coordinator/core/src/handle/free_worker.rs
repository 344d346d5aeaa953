//! Chooses the worker id for a new lease, and assigns the lease's range of XIDs.
//!
//! A range starts above the previous holder's. Reusing an id immediately would therefore move its
//! range ever further ahead of the clock, where [a restore](crate::loss) could not skip it.

#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    handle::Context,
    id::WorkerId,
    limits::{LEASE_RANGE_MS, MIN_LEASE_RANGE_MS},
    reply::Rejection,
    worker::MAX_PLAUSIBLE_MS,
};

/// Whether a worker id is leased to generate XIDs or other time-ordered ids. This matters only in
/// logs of format level 7 and earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Xids,
    Ids,
}

impl Context<'_> {
    /// Takes a free worker id, and gives it a range of XIDs that has never been used.
    pub(super) fn take_free_worker(&mut self, purpose: Purpose) -> Result<WorkerId, Rejection> {
        let id = self.choose_worker(purpose).ok_or(Rejection::NoWorkerLeft)?;
        let (start_ms, reach_ms) = (self.start_ms(), self.reach_ms());
        let follows_the_clock = self.state.ranges_follow_the_clock();
        self.state.free_workers.remove(&id);
        let worker = self.state.workers.entry(id).or_default();
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::LeaseFollowsTheClock) {
            (worker.floor_ms, worker.ceiling_ms) = (0, 0);
        }
        worker.floor_ms = worker.unused_from_ms().max(start_ms).max(1);
        // If the new XID range starts above `reach_ms`, the latest time at which a range should
        // end, then the clock was set back. Grant the lease anyway.
        worker.ceiling_ms = if follows_the_clock && worker.floor_ms <= reach_ms {
            reach_ms.max(worker.floor_ms + MIN_LEASE_RANGE_MS)
        } else {
            worker.floor_ms + LEASE_RANGE_MS
        };
        Ok(id)
    }

    /// Returns the latest XID timestamp at which a range that is leased now may end.
    pub(super) fn reach_ms(&self) -> u64 {
        self.wall.since_xid_epoch() + LEASE_RANGE_MS
    }

    /// Returns the earliest XID timestamp at which a range that is leased now may start.
    fn start_ms(&self) -> u64 {
        self.wall.since_xid_epoch().max(self.state.floor_ms)
    }

    fn choose_worker(&self, purpose: Purpose) -> Option<WorkerId> {
        let lowest = || self.free_workers().next().map(|(_, id)| id);
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::LeaseFollowsTheClock) || planted::is(Bug::WorkerReusedAtOnce) {
            return lowest().or_else(|| self.unused_worker());
        }
        let not_ahead = || self.reusable_worker().or_else(|| self.unused_worker());
        match (self.state.ranges_follow_the_clock(), purpose) {
            (true, _) => not_ahead().or_else(|| self.least_ahead_worker()),
            (false, Purpose::Ids) => not_ahead().or_else(lowest),
            (false, Purpose::Xids) => lowest().or_else(|| self.unused_worker()),
        }
    }

    /// Returns the known worker ids that can be leased, in ascending order. Each is paired with the
    /// first XID timestamp that it has not used.
    fn free_workers(&self) -> impl Iterator<Item = (u64, WorkerId)> {
        let state = &*self.state;
        let free = state.free_workers.range(WorkerId(state.retired_workers)..);
        free.map(|id| (state.workers[id].unused_from_ms(), *id))
    }

    /// Returns a free worker id whose previous XID range lies entirely in the past.
    fn reusable_worker(&self) -> Option<WorkerId> {
        let start_ms = self.start_ms();
        let reusable = self.free_workers().find(|(ms, _)| *ms <= start_ms);
        reusable.map(|(_, id)| id)
    }

    fn unused_worker(&self) -> Option<WorkerId> {
        let known = self.state.workers.last_key_value();
        let next = known.map_or(0, |(id, _)| id.0 + 1);
        Some(WorkerId(next.max(self.state.retired_workers))).filter(|id| *id <= WorkerId::MAX)
    }

    /// Returns the free worker id whose previous XID range is the least far ahead of the clock.
    ///
    /// Returns `None` if even that id was held so recently that no new range fits below `reach_ms`;
    /// the caller's retry then succeeds within seconds. Waiting does not help if the clock was set
    /// back, or is clamped because it is outside the range of XIDs, so in those cases the id is
    /// used.
    fn least_ahead_worker(&self) -> Option<WorkerId> {
        let (unused_from_ms, id) = self.free_workers().min()?;
        let clock_runs = (1..MAX_PLAUSIBLE_MS).contains(&self.wall.since_xid_epoch());
        let is_recent = unused_from_ms.abs_diff(self.reach_ms()) < MIN_LEASE_RANGE_MS;
        let is_unfit = self.state.workers[&id].is_exhausted() || clock_runs && is_recent;
        (!is_unfit).then_some(id)
    }
}
