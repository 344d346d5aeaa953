//! Decides which transaction gets a connection first when connections are scarce.
//!
//! 1. Transaction A has changed a row in one branch, and holds the row lock until it is decided.
//! 2. Other transactions change the same row and wait for A at the coordinator, each holding a
//!    connection.
//! 3. A needs a connection for its next branch. If the others hold all of them, all are deadlocked.
//!
//! The coordinator breaks the deadlock by refusing the others, which then retry. To keep this rare,
//! transactions without a branch must get a permit first; A does not need one. If A still has to
//! wait, one connection is reserved for a while for transactions that already have a branch.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use accede_proto::Xid;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use crate::{clock, limits};

/// A lossy hash table of the transactions that have a branch in this process, indexed by XID. A
/// transaction whose slot was overwritten queues with those that have no branch, which only costs
/// it time. Entries need no removal, because XIDs are never reused.
static WITH_BRANCH: [AtomicU64; 4096] = [const { AtomicU64::new(0) }; 4096];

fn slot(xid: Xid) -> &'static AtomicU64 {
    // Spreads consecutive XIDs over the table; the upper twelve bits are the index.
    let mixed = xid.as_u64().wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 52;
    &WITH_BRANCH[usize::try_from(mixed).unwrap_or_default()]
}

/// Records that the transaction now has a branch, and so holds row locks.
pub(crate) fn note_branch(xid: Xid) {
    slot(xid).store(xid.as_u64(), Ordering::Relaxed);
}

/// Whether the transaction has a branch, so that others may be waiting for its row locks.
pub(crate) fn has_branch(xid: Option<Xid>) -> bool {
    xid.is_some_and(|xid| slot(xid).load(Ordering::Relaxed) == xid.as_u64())
}

/// The permits that a transaction without a branch needs before it may take a connection. A pool
/// has one for each connection.
#[derive(Debug)]
pub(crate) struct Admission {
    free: Arc<Semaphore>,
    several: bool,
    /// Incremented whenever a permit is released.
    freed: AtomicU64,
    /// Whether `reservation` is active, readable without its lock.
    is_reserving: AtomicBool,
    reservation: Mutex<Reservation>,
}

/// The reservation of one permit for transactions that have a branch.
#[derive(Debug, Default)]
struct Reservation {
    until: Option<Instant>,
    /// The reserved permit has been removed from the semaphore.
    taken: bool,
}

/// The permit that a transaction without a branch holds while it uses a connection.
#[derive(Debug)]
pub(crate) struct Permit {
    permit: Option<OwnedSemaphorePermit>,
    admission: Arc<Admission>,
}

impl Admission {
    pub(crate) fn new(connections: u32) -> Arc<Self> {
        let count = usize::try_from(connections).unwrap_or(Semaphore::MAX_PERMITS);
        Arc::new(Self {
            free: Arc::new(Semaphore::new(count.clamp(1, Semaphore::MAX_PERMITS))),
            several: count > 1,
            freed: AtomicU64::new(0),
            is_reserving: AtomicBool::new(false),
            reservation: Mutex::default(),
        })
    }

    fn new_permit(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> Permit {
        Permit {
            permit: Some(permit),
            admission: Arc::clone(self),
        }
    }

    /// Takes a permit if one is free and no task is waiting for it.
    pub(crate) fn take_free(self: &Arc<Self>) -> Option<Permit> {
        let permit = Arc::clone(&self.free).try_acquire_owned();
        permit.ok().map(|permit| self.new_permit(permit))
    }

    /// Waits for a permit in FIFO order. Returns `None` on timeout.
    pub(crate) async fn take(self: &Arc<Self>, within: Duration) -> Option<Permit> {
        let began = clock::now();
        let mut free = std::pin::pin!(Arc::clone(&self.free).acquire_owned());
        let mut freed = self.freed.load(Ordering::Relaxed);
        loop {
            let left = within.saturating_sub(clock::now().saturating_duration_since(began));
            match timeout(left.min(limits::PLACE_LOOK), &mut free).await {
                Ok(permit) => return permit.ok().map(|permit| self.new_permit(permit)),
                Err(_) if left <= limits::PLACE_LOOK => return None,
                Err(_) => {}
            }
            // Cancel the reservation if no permit was released. A task that holds the other permits
            // may need two connections at the same time, and so be waiting for the reserved one.
            let now = self.freed.load(Ordering::Relaxed);
            if now == freed {
                self.cancel_reservation();
            }
            freed = now;
        }
    }

    /// Withholds one permit for a while, so that a connection stays free for transactions that
    /// already have a branch. Called after such a transaction had to wait.
    pub(crate) fn reserve_permit(&self) {
        if self.several {
            self.reservation.lock().until = Some(clock::now() + limits::PLACE_KEPT);
            self.is_reserving.store(true, Ordering::Relaxed);
        }
    }

    fn cancel_reservation(&self) {
        let reservation = std::mem::take(&mut *self.reservation.lock());
        self.is_reserving.store(false, Ordering::Relaxed);
        if reservation.taken {
            self.free.add_permits(1);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let admission = &self.admission;
        admission.freed.fetch_add(1, Ordering::Relaxed);
        if !admission.is_reserving.load(Ordering::Relaxed) {
            return;
        }
        let mut reservation = admission.reservation.lock();
        let is_active = reservation.until.is_some_and(|until| clock::now() < until);
        if !is_active {
            drop(reservation);
            return admission.cancel_reservation();
        }
        if !std::mem::replace(&mut reservation.taken, true)
            && let Some(permit) = self.permit.take()
        {
            permit.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const SOON: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn reserved_connection_permit_is_withheld_until_waiters_make_no_progress() {
        let admission = Admission::new(2);
        let both = [admission.take_free(), admission.take_free()];
        assert!(both.iter().all(Option::is_some) && admission.take_free().is_none());
        admission.reserve_permit();
        drop(both);
        let one = admission.take_free();
        assert!(one.is_some() && admission.take_free().is_none());
        // A waiter gets the reserved permit after all, because it may be the task that holds the
        // other one.
        assert!(
            admission.take(SOON).await.is_some(),
            "the reservation is canceled"
        );
        drop(one);
    }

    #[tokio::test]
    async fn pool_with_one_connection_never_reserves_it() {
        let admission = Admission::new(1);
        admission.reserve_permit();
        for _ in 0..3 {
            drop(admission.take_free().expect("free"));
        }
    }

    #[tokio::test]
    async fn permits_are_granted_in_fifo_order() {
        let admission = Admission::new(1);
        let only = admission.take_free();
        let mut first = std::pin::pin!(admission.take(SOON));
        assert!((&mut first).now_or_never().is_none());
        drop(only);
        assert!(
            admission.take_free().is_none(),
            "the permit goes to the waiter"
        );
        drop(first.await.expect("acquired in time"));
        let _only = admission.take_free().expect("free");
        assert!(
            admission.take(Duration::ZERO).await.is_none(),
            "not in time"
        );
    }

    #[test]
    fn has_branch_is_true_only_after_note_branch_for_that_xid() {
        let [one, two] = [1 << 40, (1 << 40) + 1].map(|n| Xid::from_u64(n).expect("not zero"));
        note_branch(one);
        assert!(has_branch(Some(one)) && !has_branch(Some(two)) && !has_branch(None));
    }
}
