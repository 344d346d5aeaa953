//! Keeps connections available for ordinary work while the coordinator is down.
//!
//! A branch waits for the coordinator with its connection, and so does an ordinary write that has met
//! an undecided row. During an outage, therefore:
//!
//! 1. New branches share half of the pool, and the others queue without a connection.
//! 2. Ordinary work borrows [spare](super::spare) connections if earlier branches hold the rest.
//! 3. Once the outage has outlasted an election, ordinary writes do not wait in a full pool.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use sqlx::{Database, Pool};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{sleep, timeout},
};

use super::AtPool;
use crate::{
    clock,
    context::Kind,
    engine::dialect::Dialect,
    limits,
    registrar::{RefusalCode, Refused},
};

pub(super) struct Outage {
    /// When the pool first noticed the current outage.
    since: Mutex<Option<Instant>>,
    branch_permits: Arc<Semaphore>,
    /// How many local transactions are waiting for an answer from the coordinator.
    waiters: AtomicUsize,
}

impl Outage {
    pub(super) fn new<DB: Database>(pool: &Pool<DB>) -> Self {
        let half = pool.options().get_max_connections() as usize / 2;
        Self {
            since: Mutex::default(),
            branch_permits: Arc::new(Semaphore::new(half.clamp(1, Semaphore::MAX_PERMITS))),
            waiters: AtomicUsize::new(0),
        }
    }
}

/// Counts a local transaction as waiting for the coordinator until it is dropped.
struct Waiter<'a>(&'a AtomicUsize);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn unreachable(who: &str) -> Refused {
    let message = format!("the coordinator is unreachable, and {who}; retry once it is back");
    Refused::new(RefusalCode::Unreachable, message)
}

impl<DB: Dialect> AtPool<DB> {
    /// How long the coordinator has been unreachable, if it is.
    fn outage(&self) -> Option<Duration> {
        let mut since = self.inner.outage.since.lock();
        if self.registrar().is_connected() {
            *since = None;
            return None;
        }
        let now = clock::now();
        Some(now.saturating_duration_since(*since.get_or_insert(now)))
    }

    fn is_full(&self) -> bool {
        let pool = self.sqlx_pool();
        pool.num_idle() == 0 && pool.size() >= pool.options().get_max_connections()
    }

    /// Precedes the acquisition of a connection. Returns the permit that a branch needs in an outage.
    pub(super) async fn admit_during_outage(
        &self,
        kind: Kind,
    ) -> Result<Option<OwnedSemaphorePermit>, Refused> {
        if self.outage().is_none() || kind.xid().is_none() {
            return Ok(None);
        }
        let permit = Arc::clone(&self.inner.outage.branch_permits).acquire_owned();
        let reconnected = async {
            while self.outage().is_some() {
                sleep(limits::BLOCKED_AGAIN).await;
            }
        };
        let admitted = async {
            tokio::select! {
                permit = permit => permit.ok(),
                () = reconnected => None,
            }
        };
        let within = self.sqlx_pool().options().get_acquire_timeout();
        let admitted = Box::pin(timeout(within, admitted)).await;
        admitted.map_err(|_| unreachable("branches that wait for it hold half of the pool"))
    }

    /// Waits until the pool is full while some of its connections wait for an unreachable coordinator.
    pub(super) async fn until_full_during_outage(&self) {
        let has_waiters = || self.inner.outage.waiters.load(Ordering::Relaxed) > 0;
        while !(has_waiters() && self.is_full() && self.outage().is_some()) {
            sleep(limits::BLOCKED_AGAIN).await;
        }
    }

    /// Awaits a request to the coordinator from a local transaction of this kind.
    pub(crate) async fn ask_coordinator<T>(
        &self,
        kind: Kind,
        request: impl Future<Output = Result<T, Refused>>,
    ) -> Result<T, Refused> {
        let waiters = &self.inner.outage.waiters;
        waiters.fetch_add(1, Ordering::Relaxed);
        let _waiter = Waiter(waiters);
        if !matches!(kind, Kind::Ordinary) {
            return request.await;
        }
        let give_up = Box::pin(async {
            while !(self.outage() >= Some(limits::ELECTION_PATIENCE) && self.is_full()) {
                sleep(limits::BLOCKED_AGAIN).await;
            }
        });
        tokio::select! {
            biased;
            answer = request => answer,
            () = give_up => Err(unreachable(
                "this write has met a row that a global transaction may still undo",
            )),
        }
    }
}
