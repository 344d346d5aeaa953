//! The holders, lock modes and waiters of one row.

use alloc::{boxed::Box, collections::VecDeque, vec::Vec};

use super::{escrow, lock_request::TicketId};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::{
    id::{BranchId, Xid},
    lock_mode::{ColumnDelta, LockMode},
};

/// The lock state of one row.
///
/// Invariants: if there is an exclusive holder, no other transaction holds the row. If two
/// transactions hold it, their locks are both shared or both escrow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Row {
    exclusive: Option<Exclusive>,
    /// The shared and escrow locks on this row, sorted by transaction and branch. Boxed, because
    /// most rows have none.
    #[expect(
        clippy::box_collection,
        reason = "a row without shared or escrow holds must stay small"
    )]
    compatible_holds: Option<Box<Vec<Hold>>>,
    pub(super) queue: VecDeque<Queued>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Exclusive {
    xid: Xid,
    /// How many of the transaction's branches hold the row exclusively.
    branches: u32,
}

/// A branch's shared or escrow lock on a row.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Hold {
    xid: Xid,
    branch: BranchId,
    mode: LockMode,
}

/// A request's entry in a row's wait queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Queued {
    pub(super) ticket: TicketId,
    pub(super) xid: Xid,
    pub(super) shared: bool,
}

impl Row {
    pub(super) fn exclusive_holder(&self) -> Option<Xid> {
        self.exclusive.map(|holder| holder.xid)
    }

    /// Returns the row's holders with their modes: the exclusive holder, then one item for each
    /// branch's shared or escrow lock.
    pub(super) fn holds(&self) -> impl Iterator<Item = (Xid, &LockMode)> {
        let exclusive = self.exclusive.iter().map(|h| (h.xid, &LockMode::Exclusive));
        exclusive.chain(
            self.compatible_holds()
                .iter()
                .map(|hold| (hold.xid, &hold.mode)),
        )
    }

    /// Returns the row's holders other than `xid`. It skips the locks of `xid` without visiting
    /// them, because there may be one for each of many branches.
    fn holds_of_others(&self, xid: Xid) -> impl Iterator<Item = (Xid, &LockMode)> {
        let exclusive = self.exclusive.iter().filter(move |h| h.xid != xid);
        let compatible_holds = self.compatible_holds();
        let before = &compatible_holds[..compatible_holds.partition_point(|hold| hold.xid < xid)];
        let after = &compatible_holds[compatible_holds.partition_point(|hold| hold.xid <= xid)..];
        exclusive.map(|h| (h.xid, &LockMode::Exclusive)).chain(
            before
                .iter()
                .chain(after)
                .map(|hold| (hold.xid, &hold.mode)),
        )
    }

    /// Returns the row's holders with one item per branch, even for the exclusive holder.
    #[cfg(test)]
    pub(super) fn each_hold(&self) -> impl Iterator<Item = (Xid, &LockMode)> {
        let more = self.exclusive.map_or(0, |holder| holder.branches - 1);
        let first = self.holds().next();
        let more = (0..more).filter_map(move |_| first);
        self.holds().chain(more)
    }

    fn compatible_holds(&self) -> &[Hold] {
        self.compatible_holds.as_deref().map_or(&[], Vec::as_slice)
    }

    pub(super) fn is_held(&self) -> bool {
        self.exclusive.is_some() || self.compatible_holds.is_some()
    }

    pub(super) fn is_held_by(&self, xid: Xid) -> bool {
        self.holds().any(|(holder, _)| holder == xid)
    }

    /// Returns whether neither a holder nor an earlier waiter blocks a request of `xid`.
    pub(super) fn admits(&self, xid: Xid, mode: &LockMode, ticket: Option<TicketId>) -> bool {
        self.is_free_for(xid, mode) && (self.lets_pass(mode, ticket) || self.is_held_by(xid))
    }

    /// Returns whether no holder conflicts with `xid`. The fast paths cover the usual case of at
    /// most one holder.
    fn is_free_for(&self, xid: Xid, mode: &LockMode) -> bool {
        match (&self.exclusive, &self.compatible_holds) {
            (Some(holder), _) => holder.xid == xid,
            (None, None) => true,
            (None, Some(_)) => self.conflicting_holders(xid, mode).next().is_none(),
        }
    }

    /// Returns the holders that conflict with a request of `xid` in this mode, once per branch.
    pub(super) fn conflicting_holders<'a>(
        &'a self,
        xid: Xid,
        mode: &'a LockMode,
    ) -> impl Iterator<Item = Xid> + 'a {
        let at_risk = self.columns_at_risk(xid, mode);
        let others = self.holds_of_others(xid);
        let conflicts = move |theirs: &LockMode| match (mode, theirs) {
            (LockMode::Shared, LockMode::Shared) => false,
            #[cfg(feature = "planted-bugs")]
            (LockMode::Exclusive, LockMode::Shared) if planted::is(Bug::ReadersIgnored) => false,
            (LockMode::Escrow(_), LockMode::Escrow(theirs)) => at_risk
                .iter()
                .any(|column| of_column(theirs, column).is_some()),
            (LockMode::Exclusive | LockMode::Shared | LockMode::Escrow(_), _) => true,
        };
        others.filter_map(move |(holder, theirs)| conflicts(theirs).then_some(holder))
    }

    /// Returns the escrow columns that could exceed their bounds if this request were granted.
    fn columns_at_risk<'a>(&self, xid: Xid, mode: &'a LockMode) -> Vec<&'a str> {
        let LockMode::Escrow(mine) = mode else {
            return Vec::new();
        };
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::EscrowUnbounded) {
            return Vec::new();
        }
        let at_risk = |mine: &&ColumnDelta| {
            let held = self
                .compatible_holds()
                .iter()
                .filter_map(|hold| match &hold.mode {
                    LockMode::Escrow(theirs) => Some((hold.xid, of_column(theirs, &mine.column)?)),
                    LockMode::Exclusive | LockMode::Shared => None,
                });
            !escrow::stays_in_bounds(xid, mine, held)
        };
        let at_risk = mine.iter().filter(at_risk);
        at_risk.map(|mine| &*mine.column).collect()
    }

    /// Returns whether another transaction holds the row in a mode that is never compatible with
    /// `mode`, regardless of escrow bounds.
    pub(super) fn excludes(&self, xid: Xid, mode: &LockMode) -> bool {
        let mut others = self.holds_of_others(xid);
        others.any(|(_, theirs)| {
            !matches!(
                (mode, theirs),
                (LockMode::Shared, LockMode::Shared) | (LockMode::Escrow(_), LockMode::Escrow(_))
            )
        })
    }

    /// Locks this row for a branch. Returns true if the row was unlocked before.
    pub(super) fn hold(&mut self, xid: Xid, branch: BranchId, mode: &LockMode) -> bool {
        let first = !self.is_held();
        if *mode == LockMode::Exclusive {
            match &mut self.exclusive {
                Some(holder) => {
                    assert_eq!(holder.xid, xid, "an exclusive lock has one holder");
                    holder.branches += 1;
                }
                None => self.exclusive = Some(Exclusive { xid, branches: 1 }),
            }
            return first;
        }
        let compatible_holds = self.compatible_holds.get_or_insert_default();
        let position =
            compatible_holds.partition_point(|hold| (hold.xid, hold.branch) < (xid, branch));
        let mode = mode.clone();
        compatible_holds.insert(position, Hold { xid, branch, mode });
        first
    }

    /// Releases a branch's lock on this row. Returns false if the branch had none.
    pub(super) fn release(&mut self, xid: Xid, branch: BranchId, mode: &LockMode) -> bool {
        if *mode == LockMode::Exclusive {
            let Some(holder) = self.exclusive.as_mut().filter(|h| h.xid == xid) else {
                return false;
            };
            holder.branches -= 1;
            if holder.branches == 0 {
                self.exclusive = None;
            }
            return true;
        }
        let Some(compatible_holds) = &mut self.compatible_holds else {
            return false;
        };
        let position =
            compatible_holds.binary_search_by_key(&(xid, branch), |hold| (hold.xid, hold.branch));
        let held = position
            .map(|position| compatible_holds.remove(position))
            .is_ok();
        if compatible_holds.is_empty() {
            self.compatible_holds = None;
        }
        held
    }

    /// Removes a request from the queue and returns its former position, which is usually the head.
    pub(super) fn leave(&mut self, ticket: TicketId) -> Option<usize> {
        let mut queue = self.queue.iter();
        let position = queue.position(|queued| queued.ticket == ticket)?;
        self.queue.remove(position);
        Some(position)
    }

    /// Returns the run of consecutive shared requests around a queue position, or nothing if that
    /// position is not shared. Any of them may be granted before the others.
    pub(super) fn readers_around(&self, position: usize) -> impl Iterator<Item = &Queued> {
        let before = self.queue.iter().take(position + 1).rev();
        let before = before.take_while(|queued| queued.shared);
        let is_shared = self.queue.get(position).is_some_and(|queued| queued.shared);
        let after = self.queue.iter().skip(position + 1);
        before.chain(after.take_while(move |queued| is_shared && queued.shared))
    }

    /// Returns the waiters behind `position`, if the request that just left that position was
    /// separating two groups of shared requests. Otherwise returns nothing.
    pub(super) fn behind_merged_readers(&self, position: usize) -> impl Iterator<Item = &Queued> {
        let shared = |at: Option<usize>| {
            at.and_then(|at| self.queue.get(at))
                .is_some_and(|q| q.shared)
        };
        let gap = shared(position.checked_sub(1)) && shared(Some(position));
        self.queue.iter().skip(position + 1).filter(move |_| gap)
    }

    /// Returns whether no earlier waiter blocks a request. `ticket` is `None` if it is not queued
    /// yet. Shared requests pass each other, and all others are served in order.
    fn lets_pass(&self, mode: &LockMode, ticket: Option<TicketId>) -> bool {
        let mut earlier = self
            .queue
            .iter()
            .take_while(|queued| Some(queued.ticket) != ticket);
        match mode {
            LockMode::Shared => earlier.all(|queued| queued.shared),
            LockMode::Exclusive | LockMode::Escrow(_) => earlier.next().is_none(),
        }
    }

    /// Returns the waiters that may be grantable after a holder or waiter has left: the head of the
    /// queue (or the whole leading run of shared requests), and waiters that already hold the row.
    pub(super) fn next(&self) -> impl Iterator<Item = TicketId> + '_ {
        let shared = self.queue.iter().take_while(|queued| queued.shared).count();
        let head = self.queue.iter().take(shared.max(1));
        head.chain(self.overtakers()).map(|queued| queued.ticket)
    }

    /// Returns the waiters whose transaction already holds the row, and that therefore bypass the
    /// queue.
    pub(super) fn overtakers(&self) -> impl Iterator<Item = &Queued> {
        let held = self.is_held();
        let queue = self.queue.iter().filter(move |_| held);
        queue.filter(|queued| self.is_held_by(queued.xid))
    }

    /// Returns whether any branch has a shared or escrow lock on the row.
    pub(super) fn has_compatible_holds(&self) -> bool {
        self.compatible_holds.is_some()
    }

    /// Returns whether `xid` holds the row through more than one branch.
    pub(super) fn is_held_again_by(&self, xid: Xid) -> bool {
        let again = self.exclusive.is_some_and(|h| h.branches > 1);
        again || self.holds().filter(|(holder, _)| *holder == xid).count() > 1
    }
}

fn of_column<'a>(deltas: &'a [ColumnDelta], column: &str) -> Option<&'a ColumnDelta> {
    deltas.iter().find(|delta| &*delta.column == column)
}
