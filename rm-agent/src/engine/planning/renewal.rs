//! Renews cached metadata in the background, so that no branch reads the catalog while it holds
//! locks.
//!
//! Expiry does not depend on this. If a renewal fails or is late, the entries expire as usual, and
//! the next statement reads the catalog itself.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::sleep,
};

use crate::{clock, limits};

/// The interval between background renewals. It leaves each of them one second to finish before
/// [`MetadataCache::get`](super::metadata_cache::MetadataCache::get) makes a caller renew the
/// entry.
const PERIOD: Duration = limits::METADATA_RECHECK.saturating_sub(Duration::from_secs(2));

/// The minimum pause between renewals, so that a slow catalog is not read without a break.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);

/// The owner of caches that are renewed in the background.
pub(crate) trait RenewsMetadata: Send + Sync + 'static {
    /// Rereads the cache entries that are in use, on a connection that is not the application's.
    /// Returns false if none is in use.
    fn renew(&self) -> impl Future<Output = bool> + Send;
}

/// Ensures that at most one renewal task runs.
#[derive(Debug)]
pub(crate) struct Renewal(Arc<Semaphore>);

impl Default for Renewal {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl Renewal {
    /// Starts the renewal task unless it is running. The task ends when no cache entry is in use,
    /// or `owner` is dropped.
    pub(crate) fn start(&self, owner: &Arc<impl RenewsMetadata>) {
        if let Ok(running) = Arc::clone(&self.0).try_acquire_owned() {
            tokio::spawn(run(Arc::downgrade(owner), running));
        }
    }
}

async fn run(owner: Weak<impl RenewsMetadata>, _running: OwnedSemaphorePermit) {
    let mut pause = PERIOD;
    loop {
        sleep(pause).await;
        let began = clock::now();
        let Some(owner) = owner.upgrade() else { return };
        if !owner.renew().await {
            return;
        }
        let took = clock::now().saturating_duration_since(began);
        pause = PERIOD.saturating_sub(took).max(SHORTEST_PAUSE);
    }
}
