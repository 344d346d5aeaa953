//! A fair queue for the writers of one pool.
//!
//! SQLite gives its write lock to whichever connection asks at the right moment, so a connection
//! can starve. This queue is first come, first served. Phase-two work waits behind at most one
//! branch, because other branches may be waiting for it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Decides which connection of a pool may write next.
#[derive(Clone, Debug)]
pub(super) struct WriteQueue {
    /// Held by the only branch that may queue for `writer`, so that phase-two work waits behind at
    /// most one branch.
    branch: Arc<Semaphore>,
    /// Held by the connection that writes.
    writer: Arc<Semaphore>,
    /// How many branches have had their turn.
    turns: Arc<AtomicU64>,
}

/// The right to write, until it is dropped.
pub(super) type WritePermit = OwnedSemaphorePermit;

impl WriteQueue {
    pub(super) fn new() -> Self {
        Self {
            branch: Arc::new(Semaphore::new(1)),
            writer: Arc::new(Semaphore::new(1)),
            turns: Arc::default(),
        }
    }

    /// Acquires the permit for a branch; `None` if the queue has not moved for `max_wait`.
    pub(super) async fn acquire_for_branch(&self, max_wait: Duration) -> Option<WritePermit> {
        let mut both = std::pin::pin!(async {
            let _next = self.branch.acquire().await.ok()?;
            let write_permit = Arc::clone(&self.writer).acquire_owned().await.ok();
            self.turns.fetch_add(1, Relaxed);
            write_permit
        });
        loop {
            let turns = self.turns.load(Relaxed);
            match tokio::time::timeout(max_wait, &mut both).await {
                Err(_) if self.turns.load(Relaxed) != turns => {}
                acquired => return acquired.ok().flatten(),
            }
        }
    }

    /// Acquires the permit for phase-two work; `None` on a timeout.
    pub(super) async fn acquire_for_phase_two(&self, max_wait: Duration) -> Option<WritePermit> {
        let write_permit = Arc::clone(&self.writer).acquire_owned();
        tokio::time::timeout(max_wait, write_permit)
            .await
            .ok()?
            .ok()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn phase_two_queues_behind_at_most_one_waiting_branch() {
        let queue = WriteQueue::new();
        let first = queue.acquire_for_branch(LONG).await.expect("free");
        let mut second = Box::pin(queue.acquire_for_branch(LONG));
        let mut third = Box::pin(queue.acquire_for_branch(LONG));
        let mut finish = Box::pin(queue.acquire_for_phase_two(LONG));
        assert!(poll!(&mut second).is_pending());
        assert!(poll!(&mut third).is_pending());
        assert!(poll!(&mut finish).is_pending());
        drop(first);
        let second = second.await.expect("next");
        assert!(poll!(&mut third).is_pending());
        drop(second);
        let finish = finish.await.expect("next");
        assert!(poll!(&mut third).is_pending());
        drop(finish);
        assert!(third.await.is_some());
    }

    #[tokio::test]
    async fn acquire_returns_none_on_timeout() {
        let queue = WriteQueue::new();
        let _first = queue.acquire_for_phase_two(LONG).await.expect("free");
        assert!(queue.acquire_for_branch(Duration::ZERO).await.is_none());
        assert!(
            queue
                .acquire_for_phase_two(Duration::from_millis(1))
                .await
                .is_none()
        );
    }
}
