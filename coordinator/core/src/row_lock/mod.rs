//! The row lock table, with the holders and the wait queue of each row.
//!
//! A request (a [`Ticket`]) is queued on each of its rows. It is granted when no holder conflicts
//! with it ([`row::Row::conflicting_holders`]) and it has its turn in every queue. Requests are
//! therefore served in order, except that a holder's further requests bypass its own waiters.

mod escrow;
mod lock_request;
mod row;
mod waits;
mod writers;

use alloc::collections::{BTreeMap, BTreeSet};

pub(crate) use self::lock_request::{LockRequest, Ticket, TicketId};
pub use self::writers::TableId;
use self::{
    row::{Queued, Row},
    writers::Writers,
};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    hash::HashMap,
    id::{BranchId, LockKey, Resource, Xid},
    lock_mode::{LockMode, RowLock},
    state::{LockHolder, LockWaiter, RowLockStatus},
};

/// The result of [`RowLocks::dequeue`]: the removed request, and the waiters that its removal
/// affects.
pub(crate) struct Dequeued {
    pub(crate) ticket: Ticket,
    /// The requests that may now be granted.
    pub(crate) next: BTreeSet<TicketId>,
    /// The transactions whose wait-for edges may have changed, which need a deadlock check.
    pub(crate) suspects: BTreeSet<Xid>,
}

/// All row locks and their queues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowLocks {
    rows: BTreeMap<Resource, HashMap<LockKey, Row>>,
    tickets: BTreeMap<TicketId, Ticket>,
    waiting_of: BTreeMap<Xid, BTreeSet<TicketId>>,
    table_writers: Writers,
    next_ticket: u64,
    held: u64,
}

impl RowLocks {
    /// Returns the number of locked rows.
    pub(crate) fn held(&self) -> u64 {
        self.held
    }

    /// Returns the number of waiting requests.
    pub(crate) fn waiting(&self) -> usize {
        self.tickets.len()
    }

    pub(crate) fn ticket(&self, id: TicketId) -> Option<&Ticket> {
        self.tickets.get(&id)
    }

    pub(crate) fn tickets(&self) -> impl Iterator<Item = (TicketId, &Ticket)> {
        self.tickets.iter().map(|(id, ticket)| (*id, ticket))
    }

    pub(crate) fn next_ticket(&self) -> u64 {
        self.next_ticket
    }

    pub(crate) fn exclusive_holder(&self, resource: &Resource, key: &LockKey) -> Option<Xid> {
        self.rows.get(resource)?.get(key)?.exclusive_holder()
    }

    /// Returns the branches that have changed rows of a table with this name, and perhaps others.
    pub(crate) fn writers_of_table(
        &self,
        resource: &Resource,
        table: &str,
    ) -> impl Iterator<Item = (Xid, BranchId)> + use<'_> {
        self.table_writers.of(resource, table)
    }

    /// Returns a row's holders and waiters, for display.
    pub(crate) fn status(&self, resource: &Resource, key: &LockKey) -> Option<RowLockStatus> {
        let row = self.rows.get(resource)?.get(key)?;
        let tickets = row.queue.iter();
        let tickets = tickets.filter_map(|queued| self.tickets.get(&queued.ticket));
        let holders = row.holds().map(|(xid, mode)| LockHolder {
            xid,
            mode: mode.clone(),
        });
        let mut holders: alloc::vec::Vec<_> = holders.collect();
        holders.dedup();
        Some(RowLockStatus {
            resource: resource.clone(),
            key: key.clone(),
            holders,
            waiting: tickets
                .map(|ticket| LockWaiter {
                    xid: ticket.lock_request.xid(),
                    mode: ticket.lock_request.mode_of(key).clone(),
                    since: ticket.since,
                    until: ticket.until,
                    holds_local_locks: ticket.lock_request.holds_local_locks(),
                })
                .collect(),
        })
    }

    /// The waiting requests of a transaction, oldest first.
    pub(crate) fn tickets_of(&self, xid: Xid) -> impl Iterator<Item = TicketId> + '_ {
        self.waiting_of.get(&xid).into_iter().flatten().copied()
    }

    /// Returns the other transactions that changed any of the requested rows. Their rollbacks need
    /// the database's locks on those rows.
    pub(crate) fn writers<'a>(
        &'a self,
        lock_request: &'a LockRequest,
    ) -> impl Iterator<Item = Xid> + 'a {
        let holds = self.rows_of(lock_request).flat_map(|(row, _)| row.holds());
        let writers = holds.filter(|(_, mode)| **mode != LockMode::Shared);
        writers
            .map(|(holder, _)| holder)
            .filter(|holder| *holder != lock_request.xid())
    }

    /// Returns the other transactions with shared locks on rows that the request has to wait for.
    /// It waits either for them directly, or for an earlier request that waits for them.
    pub(crate) fn blocking_readers<'a>(
        &'a self,
        lock_request: &'a LockRequest,
        ticket: Option<TicketId>,
    ) -> impl Iterator<Item = Xid> {
        let xid = lock_request.xid();
        let rows = self.rows_of(lock_request);
        rows.filter(move |(row, mode)| !row.admits(xid, mode, ticket))
            .flat_map(|(row, _)| row.holds())
            .filter(move |(holder, mode)| **mode == LockMode::Shared && *holder != xid)
            .map(|(holder, _)| holder)
    }

    /// Returns the requested rows that have holders or waiters, each with the requested mode.
    fn rows_of<'a>(
        &'a self,
        lock_request: &'a LockRequest,
    ) -> impl Iterator<Item = (&'a Row, &'a LockMode)> {
        let rows = self.rows.get(lock_request.resource());
        let locks = lock_request.locks();
        locks.filter_map(move |(key, mode)| Some((rows?.get(key)?, mode)))
    }

    /// Returns whether a request can be granted now. `ticket` identifies it if it is already
    /// queued.
    pub(crate) fn is_free(&self, lock_request: &LockRequest, ticket: Option<TicketId>) -> bool {
        let xid = lock_request.xid();
        self.rows_of(lock_request).all(|(row, mode)| {
            #[cfg(feature = "planted-bugs")]
            if planted::is(Bug::WaiterSkipped) && !row.is_held() {
                return true;
            }
            row.admits(xid, mode, ticket)
        })
    }

    /// Locks the given rows for a branch. The caller must have checked that they are free. Returns
    /// true if other transactions may have started waiting for this one as a result.
    pub(crate) fn hold(
        &mut self,
        xid: Xid,
        branch: BranchId,
        resource: &Resource,
        locks: &[RowLock],
    ) -> bool {
        let mut waited_for = false;
        if locks.is_empty() {
            return waited_for;
        }
        if !self.rows.contains_key(resource) {
            self.rows.insert(resource.clone(), HashMap::default());
        }
        let Some(rows) = self.rows.get_mut(resource) else {
            return waited_for;
        };
        self.table_writers.add((xid, branch), resource, locks);
        for lock in locks {
            let row = rows.entry(lock.key.clone()).or_default();
            self.held += u64::from(row.hold(xid, branch, &lock.mode));
            waited_for |= row.has_compatible_holds() && !row.queue.is_empty();
        }
        waited_for
    }

    /// Releases a branch's rows. Returns the requests that may now be granted.
    pub(crate) fn release(
        &mut self,
        xid: Xid,
        branch: BranchId,
        resource: &Resource,
        locks: &[RowLock],
    ) -> BTreeSet<TicketId> {
        let mut next = BTreeSet::new();
        let Some(rows) = self.rows.get_mut(resource) else {
            return next;
        };
        self.table_writers.remove((xid, branch), resource, locks);
        for lock in locks {
            let Some(row) = rows.get_mut(&lock.key) else {
                continue;
            };
            if !row.release(xid, branch, &lock.mode) {
                continue;
            }
            self.held -= u64::from(!row.is_held());
            if !row.queue.is_empty() {
                next.extend(row.next());
            } else if !row.is_held() {
                rows.remove(&lock.key);
            }
        }
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::WaiterForgotten) {
            next.clear();
        }
        next
    }

    /// Puts a request at the end of the queues of all its rows.
    pub(crate) fn enqueue(&mut self, ticket: Ticket) -> TicketId {
        let id = TicketId(self.next_ticket);
        self.next_ticket += 1;
        self.enqueue_as(id, ticket);
        id
    }

    /// Restores a waiting request from a snapshot. Restore all holders first, then the waiting
    /// requests, oldest first.
    pub(crate) fn restore(&mut self, id: TicketId, ticket: Ticket) {
        self.enqueue_as(id, ticket);
    }

    /// Restores a branch's locks from a snapshot. Returns false if they conflict with another
    /// transaction's locks.
    #[must_use]
    pub(crate) fn restore_hold(
        &mut self,
        xid: Xid,
        branch: BranchId,
        resource: &Resource,
        locks: &[RowLock],
    ) -> bool {
        let rows = self.rows.get(resource);
        let excluded = |lock: &RowLock| {
            rows.and_then(|rows| rows.get(&lock.key))
                .is_some_and(|row| row.excludes(xid, &lock.mode))
        };
        let free = !locks.iter().any(excluded);
        if free {
            let _ = self.hold(xid, branch, resource, locks);
        }
        free
    }

    pub(crate) fn restore_next_ticket(&mut self, next: u64) {
        self.next_ticket = next;
    }

    fn enqueue_as(&mut self, id: TicketId, ticket: Ticket) {
        let xid = ticket.lock_request.xid();
        let rows = self
            .rows
            .entry(ticket.lock_request.resource().clone())
            .or_default();
        for (key, mode) in ticket.lock_request.locks() {
            // Queue even on rows that the transaction already holds, because the holding branch may
            // be withdrawn.
            rows.entry(key.clone())
                .or_default()
                .queue
                .push_back(Queued {
                    ticket: id,
                    xid,
                    shared: *mode == LockMode::Shared,
                });
        }
        self.waiting_of.entry(xid).or_default().insert(id);
        self.tickets.insert(id, ticket);
    }

    /// Takes a request out of all queues.
    pub(crate) fn dequeue(&mut self, id: TicketId) -> Option<Dequeued> {
        let ticket = self.tickets.remove(&id)?;
        let xid = ticket.lock_request.xid();
        if let Some(mine) = self.waiting_of.get_mut(&xid) {
            mine.remove(&id);
            if mine.is_empty() {
                self.waiting_of.remove(&xid);
            }
        }
        let mut next = BTreeSet::new();
        let mut suspects = BTreeSet::new();
        if let Some(rows) = self.rows.get_mut(ticket.lock_request.resource()) {
            for (key, _) in ticket.lock_request.locks() {
                let Some(row) = rows.get_mut(key) else {
                    continue;
                };
                if let Some(position) = row.leave(id) {
                    suspects.extend(row.behind_merged_readers(position).map(|queued| queued.xid));
                }
                next.extend(row.next());
                if !row.is_held() && row.queue.is_empty() {
                    rows.remove(key);
                }
            }
        }
        // Removing a request can make two groups of shared requests adjacent, so that they may pass
        // each other. That can cause a deadlock only for a transaction with several queued
        // requests, so check only those.
        suspects.retain(|xid| self.has_multiple_requests(*xid));
        Some(Dequeued {
            ticket,
            next,
            suspects,
        })
    }

    /// The requests in the queues of the rows that a branch changed.
    pub(crate) fn queued_behind(
        &self,
        resource: &Resource,
        locks: &[RowLock],
    ) -> BTreeSet<TicketId> {
        let changed = locks.iter().filter(|lock| lock.mode != LockMode::Shared);
        self.queued_for(resource, changed.map(|lock| &lock.key))
            .collect()
    }
}

#[cfg(test)]
impl RowLocks {
    /// Removes the entries of resources without locks, so that tests can compare lock tables.
    pub(crate) fn without_empty_resources(mut self) -> Self {
        self.rows.retain(|_, rows| !rows.is_empty());
        self
    }

    /// Returns every held lock, with one item per branch and row.
    pub(crate) fn holds(&self) -> alloc::vec::Vec<(Resource, LockKey, Xid, LockMode)> {
        let rows = self.rows.iter().flat_map(|(resource, rows)| {
            let rows = rows.iter();
            rows.map(move |(key, row)| (resource, key, row))
        });
        let holds = rows.flat_map(|(resource, key, row)| {
            let each = row.each_hold();
            each.map(|(xid, mode)| (resource.clone(), key.clone(), xid, mode.clone()))
        });
        holds.collect()
    }
}
