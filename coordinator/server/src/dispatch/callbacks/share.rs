//! Divides a number of concurrent calls among their receivers, so that those that hang cannot starve
//! the others.
//!
//! A third of the slots is reserved for each receiver's first call. A receiver gets one of the other
//! slots only while it holds fewer of them than are free.

use std::{collections::HashMap, pin::pin, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// A limited number of slots for concurrent calls, divided fairly among the hosts or subscriptions
/// that receive them.
pub(super) struct Share {
    slots: usize,
    first: Semaphore,
    further: Semaphore,
    further_per_receiver: usize,
    freed: Notify,
    receivers: Mutex<HashMap<String, Arc<Receiver>>>,
}

struct Receiver {
    /// Queues the calls to this host or subscription, so that only the oldest one competes for a
    /// shared slot.
    queue: tokio::sync::Mutex<()>,
    first: Arc<Semaphore>,
    further: Arc<Semaphore>,
}

/// A permit to use one connection.
pub(crate) struct Slot<'a> {
    share: &'a Share,
    permits: Option<Permits<'a>>,
    /// Keeps the state of the called host or subscription from being evicted while this slot is in
    /// use.
    _receiver: Arc<Receiver>,
}

/// The two permits that a call holds: one from the limit of its host or subscription, and one from
/// the overall limit.
type Permits<'a> = (OwnedSemaphorePermit, SemaphorePermit<'a>);

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        drop(self.permits.take());
        self.share.freed.notify_waiters();
    }
}

impl Share {
    pub(super) fn new(slots: usize, per_receiver: usize) -> Self {
        let first = slots.div_ceil(3);
        Self {
            slots,
            first: Semaphore::new(first),
            further: Semaphore::new(slots - first),
            further_per_receiver: per_receiver - 1,
            freed: Notify::new(),
            receivers: Mutex::default(),
        }
    }

    /// Waits for a slot in which to call `receiver`, a host or a subscription. The calls to one
    /// receiver get their slots in order.
    pub(super) async fn slot(&self, receiver: &str) -> Slot<'_> {
        let receiver = self.receiver(receiver);
        let head = receiver.queue.lock().await;
        let permits = tokio::select! {
            biased;
            permits = self.first_slot(&receiver) => permits,
            permits = self.further_slot(&receiver) => permits,
        };
        drop(head);
        Slot {
            share: self,
            permits: Some(permits),
            _receiver: receiver,
        }
    }

    fn receiver(&self, name: &str) -> Arc<Receiver> {
        let mut all = self.receivers.lock();
        if let Some(known) = all.get(name) {
            return Arc::clone(known);
        }
        if all.len() > self.slots {
            all.retain(|_, receiver| Arc::strong_count(receiver) > 1);
        }
        let new = Arc::new(Receiver {
            queue: tokio::sync::Mutex::default(),
            first: Arc::new(Semaphore::new(1)),
            further: Arc::new(Semaphore::new(self.further_per_receiver)),
        });
        all.insert(name.to_owned(), Arc::clone(&new));
        new
    }

    async fn first_slot(&self, receiver: &Receiver) -> Permits<'_> {
        let own = Arc::clone(&receiver.first).acquire_owned().await;
        let both = own.ok().zip(self.first.acquire().await.ok());
        both.expect("the semaphores are never closed")
    }

    async fn further_slot(&self, receiver: &Receiver) -> Permits<'_> {
        loop {
            let freed = pin!(self.freed.notified());
            let held = self.further_per_receiver - receiver.further.available_permits();
            if held < self.further.available_permits()
                && let Ok(own) = Arc::clone(&receiver.further).try_acquire_owned()
                && let Ok(shared) = self.further.try_acquire()
            {
                return (own, shared);
            }
            freed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn all_it_gets<'a>(share: &'a Share, receiver: &str) -> Vec<Slot<'a>> {
        std::iter::from_fn(|| share.slot(receiver).now_or_never()).collect()
    }

    #[test]
    fn hanging_services_leave_call_slots_for_other_services() {
        let share = Share::new(30, 9);
        let held: Vec<_> = (0..11)
            .map(|receiver| all_it_gets(&share, &receiver.to_string()))
            .collect();
        let counts: Vec<usize> = held.iter().map(Vec::len).collect();
        assert_eq!(counts, [9, 7, 4, 3, 2, 1, 1, 1, 1, 1, 0]);
        let mut waiting = pin!(share.slot("0"));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(held);
        assert!(waiting.now_or_never().is_some());
    }
}
