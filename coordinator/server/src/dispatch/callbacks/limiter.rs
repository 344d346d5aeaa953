//! Limits the concurrent deliveries to each subscription's URL.

use std::{collections::HashMap, pin::pin, sync::Arc};

use accede_core::Resource;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use crate::limits::{URL_DELIVERIES_AT_ONCE, URL_DELIVERIES_OVERDUE, URL_DELIVERY_OVERDUE};

/// The concurrency limiters of the subscriptions that deliver to URLs, one for each. They are
/// separate from the limit for saga calls, so that a message backlog does not make saga steps time
/// out.
#[derive(Default)]
pub(super) struct Limiters(Mutex<HashMap<Resource, Arc<Limiter>>>);

pub(super) struct Limiter {
    permits: Semaphore,
    /// The total number of permits.
    size: Mutex<usize>,
    overdue: Semaphore,
}

/// A permit to call the subscription's URL.
pub(super) struct Permit<'a> {
    _permit: SemaphorePermit<'a>,
    /// The separate permits for calls that are taking too long, which free their regular permit.
    /// `None` if an operator has set the concurrency, which is then a hard limit.
    overdue: Option<&'a Semaphore>,
}

impl Limiters {
    pub(super) fn of(&self, subscription: &Resource) -> Arc<Limiter> {
        let new = || {
            Arc::new(Limiter {
                permits: Semaphore::new(1),
                size: Mutex::new(1),
                overdue: Semaphore::new(URL_DELIVERIES_OVERDUE),
            })
        };
        Arc::clone(
            self.0
                .lock()
                .entry(Arc::clone(subscription))
                .or_insert_with(new),
        )
    }
}

impl Limiter {
    /// Waits for a permit to deliver a message. `concurrency` is read after the wait, so that a
    /// changed setting also applies to messages that are already waiting.
    pub(super) async fn acquire(&self, concurrency: impl Fn() -> u32) -> Permit<'_> {
        loop {
            let permit = self
                .permits
                .acquire()
                .await
                .expect("the semaphore is never closed");
            let (wanted, overdue) = match concurrency() {
                0 => (URL_DELIVERIES_AT_ONCE, Some(&self.overdue)),
                set => (set as usize, None),
            };
            let mut size = self.size.lock();
            if *size > wanted {
                *size -= 1;
                permit.forget();
                continue;
            }
            self.permits.add_permits(wanted - *size);
            *size = wanted;
            return Permit {
                _permit: permit,
                overdue,
            };
        }
    }
}

impl Permit<'_> {
    /// Runs a delivery. One that hangs passes its permit on to the next message, so that it blocks
    /// only the messages with its own ordering key.
    pub(super) async fn run<T>(&mut self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        if let Some(overdue) = self.overdue {
            if let Ok(answer) = timeout(URL_DELIVERY_OVERDUE, &mut call).await {
                return answer;
            }
            if let Ok(permit) = overdue.try_acquire() {
                self._permit = permit;
            }
        }
        call.await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn changed_concurrency_applies_immediately() {
        let limiter = Limiters::default().of(&"mail".into());
        for (set, expected) in [(0, URL_DELIVERIES_AT_ONCE), (20, 20), (2, 2)] {
            let free = std::iter::from_fn(|| limiter.acquire(|| set).now_or_never());
            let permits: Vec<_> = free.collect();
            assert_eq!(permits.len(), expected);
        }
    }
}
