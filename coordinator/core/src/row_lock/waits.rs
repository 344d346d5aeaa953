//! The wait-for graph and deadlock detection.

use alloc::{collections::BTreeSet, vec::Vec};

use super::{LockRequest, RowLocks, TicketId, row::Row};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    id::{LockKey, Resource, Xid},
    lock_mode::{LockMode, RowLock},
};

impl RowLocks {
    /// Returns the transactions that block a request: conflicting holders and earlier waiters.
    pub(crate) fn blockers(
        &self,
        lock_request: &LockRequest,
        ticket: Option<TicketId>,
    ) -> BTreeSet<Xid> {
        let xid = lock_request.xid();
        let mut blockers = BTreeSet::new();
        for (row, mode) in self.rows_of(lock_request) {
            blockers.extend(row.conflicting_holders(xid, mode));
            if row.is_held_by(xid) {
                continue;
            }
            let earlier = row.queue.iter();
            let earlier = earlier.take_while(|queued| Some(queued.ticket) != ticket);
            let earlier = earlier.filter(|q| q.xid != xid && !(q.shared && is_shared(mode)));
            blockers.extend(earlier.map(|queued| queued.xid));
        }
        blockers
    }

    /// Returns whether a request is queued and blocked by `xid`.
    pub(crate) fn waits_for(&self, id: TicketId, xid: Xid) -> bool {
        self.ticket(id)
            .is_some_and(|ticket| self.blockers(&ticket.lock_request, Some(id)).contains(&xid))
    }

    /// Returns the requests that are queued for any of the given rows.
    pub(crate) fn queued_for<'a>(
        &self,
        resource: &Resource,
        keys: impl Iterator<Item = &'a LockKey>,
    ) -> impl Iterator<Item = TicketId> {
        let rows = self.rows.get(resource);
        keys.filter_map(move |key| rows?.get(key))
            .flat_map(|row| row.queue.iter().map(|queued| queued.ticket))
    }

    /// Returns one transaction that blocks a request, preferring a holder.
    pub(crate) fn first_blocker(
        &self,
        lock_request: &LockRequest,
        ticket: Option<TicketId>,
    ) -> Option<Xid> {
        let xid = lock_request.xid();
        let rows = self.rows_of(lock_request);
        let mut holders = rows.flat_map(|(row, mode)| row.conflicting_holders(xid, mode));
        let queued = || self.blockers(lock_request, ticket).into_iter().next();
        holders.next().or_else(queued)
    }

    /// Returns a request's edges in the wait-for graph: the conflicting holders, and the nearest
    /// earlier waiters on each row. The other blockers follow by transitivity.
    fn direct_waits(&self, lock_request: &LockRequest, ticket: Option<TicketId>) -> Vec<Xid> {
        let xid = lock_request.xid();
        let mut waits = Vec::new();
        for (row, mode) in self.rows_of(lock_request) {
            waits.extend(row.conflicting_holders(xid, mode));
            if !row.is_held_by(xid) {
                self.last_before(row, xid, mode, ticket, &mut waits);
            }
        }
        waits
    }

    /// Adds the waiters ahead of a request to `waits`, nearest first. Stops at a waiter that itself
    /// waits for all earlier ones.
    fn last_before(
        &self,
        row: &Row,
        xid: Xid,
        mode: &LockMode,
        ticket: Option<TicketId>,
        waits: &mut Vec<Xid>,
    ) {
        let position = row.queue.iter().position(|q| Some(q.ticket) == ticket);
        let position = position.unwrap_or(row.queue.len());
        let mut earlier = row.queue.iter().take(position);
        // If the same transaction has an earlier registration queued, this request will bypass the
        // queue once that is granted. It then waits only for the readers that can be granted
        // together with that registration.
        if let Some(first) = earlier.position(|q| q.xid == xid && self.will_hold(q.ticket)) {
            if !is_shared(mode) {
                let beside = row.readers_around(first).map(|queued| queued.xid);
                waits.extend(beside.filter(|reader| *reader != xid));
            }
            return;
        }
        for queued in row.queue.iter().take(position).rev() {
            if queued.shared && is_shared(mode) || queued.xid == xid {
                continue;
            }
            waits.push(queued.xid);
            // Keep going past waiters that do not wait for all earlier ones: shared requests, and
            // requests that bypass the queue because their transaction holds the row, or will hold
            // it through an earlier request.
            let overtakes = self.has_multiple_requests(queued.xid) || row.is_held_by(queued.xid);
            #[cfg(feature = "planted-bugs")]
            let overtakes = overtakes && !planted::is(Bug::OvertakersMisjudged);
            if !queued.shared && !overtakes {
                break;
            }
        }
    }

    /// Whether a transaction has more than one request in the queues.
    pub(super) fn has_multiple_requests(&self, xid: Xid) -> bool {
        self.waiting_of.get(&xid).is_some_and(|all| all.len() > 1)
    }

    fn will_hold(&self, ticket: TicketId) -> bool {
        matches!(
            self.tickets[&ticket].lock_request,
            LockRequest::Register(..)
        )
    }

    /// Returns the deadlock cycle that the request would close by waiting. The cycle starts with
    /// the request's transaction; each one waits for the next, and the last for the first. `nested`
    /// returns the open nested transactions that a transaction's code is waiting for. `ticket`
    /// identifies the request if it is already queued.
    ///
    /// An escrow request may need only one of several holders to end. It counts as waiting for all
    /// of them, so some cycles are refused that would have resolved themselves.
    pub(crate) fn cycle(
        &self,
        lock_request: &LockRequest,
        ticket: Option<TicketId>,
        nested: impl Fn(Xid) -> Vec<Xid>,
    ) -> Option<Vec<Xid>> {
        let start = lock_request.xid();
        // Depth-first search. `open[i]` holds the unvisited transactions that `path[i]` waits for.
        let mut path = alloc::vec![start];
        let mut open = alloc::vec![self.direct_waits(lock_request, ticket)];
        let mut seen = BTreeSet::new();
        while let Some(waits) = open.last_mut() {
            let Some(next) = waits.pop() else {
                open.pop();
                path.pop();
                continue;
            };
            if next == start {
                return Some(path);
            }
            if !seen.insert(next) {
                continue;
            }
            let mut waits = nested(next);
            for id in self.tickets_of(next) {
                waits.extend(self.direct_waits(&self.tickets[&id].lock_request, Some(id)));
            }
            path.push(next);
            open.push(waits);
        }
        None
    }

    /// Returns the transactions that may have started waiting for `xid` when `xid` was granted
    /// these rows.
    ///
    /// A request that is granted in queue order adds no edges to the wait-for graph, because all
    /// later waiters already waited for it. Edges are new if `xid` joined other holders that are
    /// waiting to upgrade, or if it bypassed the queue to add to its own locks.
    pub(crate) fn new_waits(
        &self,
        xid: Xid,
        resource: &Resource,
        locks: &[RowLock],
    ) -> BTreeSet<Xid> {
        let rows = self.rows.get(resource);
        let rows = locks.iter().filter_map(|lock| rows?.get(&lock.key));
        let mut suspects = BTreeSet::new();
        for row in rows.filter(|row| row.has_compatible_holds() && !row.queue.is_empty()) {
            if row.is_held_again_by(xid) {
                suspects.extend(row.queue.iter().map(|queued| queued.xid));
            } else {
                suspects.extend(row.overtakers().map(|queued| queued.xid));
            }
        }
        suspects.remove(&xid);
        suspects
    }
}

fn is_shared(mode: &LockMode) -> bool {
    *mode == LockMode::Shared
}
