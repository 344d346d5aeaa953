//! Holds connections with a prepared branch, for MariaDB servers that do not
//! [detach](super::detach).
//!
//! While the session that prepared a transaction is alive, no other session can end it. The
//! connection is therefore kept for the phase-two order, which usually arrives soon and at this
//! agent. After a while, or when other work needs it, the connection is closed, and any session can
//! end the transaction.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Instant,
};

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::{
    clock, engine::phase_two::finish::BranchKey, limits, mariadb::connection::PooledConnection,
};

/// Connections that each hold a prepared branch and wait for its phase-two order. They count
/// against the pool, so their number is bounded by its size.
#[derive(Debug, Default)]
pub(in crate::mariadb) struct Parked(Arc<Mutex<Slots>>);

#[derive(Debug, Default)]
struct Slots {
    held: BTreeMap<BranchKey, Slot>,
    /// When each recently closed connection was closed. Its session may not have ended yet.
    closed: BTreeMap<BranchKey, Instant>,
    /// A task that closes expired connections is running.
    has_cleanup_task: bool,
}

impl Slots {
    fn note_closed(&mut self, keys: impl IntoIterator<Item = BranchKey>) {
        let now = clock::now();
        self.closed.retain(|_, at| now - *at < limits::XA_HAND_OVER);
        self.closed.extend(keys.into_iter().map(|key| (key, now)));
    }
}

#[derive(Debug)]
struct Slot {
    /// The connection is marked as having an open transaction, so dropping it closes it.
    pooled: PooledConnection,
    since: Instant,
}

impl Parked {
    /// Keeps a connection for a limited time, until the branch's phase-two order arrives.
    pub(in crate::mariadb) fn park(&self, key: BranchKey, pooled: PooledConnection) {
        let slot = Slot {
            pooled,
            since: clock::now(),
        };
        let mut slots = self.0.lock();
        // Branch numbers are never reused, so this replaces no entry.
        slots.held.insert(key, slot);
        if !std::mem::replace(&mut slots.has_cleanup_task, true) {
            tokio::spawn(close_expired(Arc::downgrade(&self.0)));
        }
    }

    /// The connection on which the branch is prepared, if it is still here.
    pub(in crate::mariadb) fn take(&self, key: BranchKey) -> Option<PooledConnection> {
        let slot = self.0.lock().held.remove(&key);
        slot.map(|slot| slot.pooled)
    }

    /// Waits until the branch's recently closed session has had time to end. MariaDB can lose a
    /// commit or rollback that arrives earlier.
    pub(in crate::mariadb) async fn wait_for_handover(&self, key: BranchKey) {
        let closed = self.0.lock().closed.get(&key).copied();
        if let Some(at) = closed {
            sleep(limits::XA_HAND_OVER.saturating_sub(clock::now() - at)).await;
        }
    }

    /// Closes the connection that has waited longest for its phase-two order.
    pub(in crate::mariadb) fn close_oldest(&self) {
        let mut slots = self.0.lock();
        let oldest = slots.held.iter().min_by_key(|(_, slot)| slot.since);
        let oldest = oldest.map(|(key, _)| *key);
        let slot = oldest.and_then(|key| slots.held.remove(&key));
        slots.note_closed(oldest);
        drop(slots);
        drop(slot);
    }
}

/// Closes connections whose order did not arrive in time. Runs until no connection is waiting for
/// an order.
async fn close_expired(slots: Weak<Mutex<Slots>>) {
    loop {
        sleep(limits::XA_PARKED / 2).await;
        let Some(slots) = slots.upgrade() else { return };
        let now = clock::now();
        let mut slots = slots.lock();
        let waits = |slot: &Slot| now.duration_since(slot.since) < limits::XA_PARKED;
        let (kept, old): (_, BTreeMap<_, _>) = std::mem::take(&mut slots.held)
            .into_iter()
            .partition(|(_, slot)| waits(slot));
        slots.held = kept;
        slots.note_closed(old.keys().copied());
        slots.has_cleanup_task = !slots.held.is_empty();
        let has_cleanup_task = slots.has_cleanup_task;
        drop(slots);
        // Dropping closes the connections, so do it outside the lock.
        drop(old);
        if !has_cleanup_task {
            return;
        }
    }
}
