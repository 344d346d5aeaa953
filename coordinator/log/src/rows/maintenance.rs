//! Decides when the leader takes a snapshot and trims the log, and does that beside the appends.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use futures_util::FutureExt as _;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::connection::Connection;
use super::format::{Digest, Row};
use super::instance::Instance;
use super::limits::MAINTENANCE;
use super::replica::{Growth, Replica};
use super::snapshots;
use super::tables::StoreError;
use crate::StateMachine;
use crate::clock::Stopwatch;

/// Lasts for one term. Dropping it ends the work in progress.
pub(super) struct Maintenance {
    term_began: Stopwatch,
    running: Option<JoinHandle<Option<()>>>,
    /// The last row that this leader has trimmed.
    trimmed: Arc<tokio::sync::Mutex<Option<u64>>>,
}

impl Maintenance {
    pub(super) fn new() -> Self {
        Self {
            term_began: Stopwatch::start(),
            running: None,
            trimmed: Arc::default(),
        }
    }

    /// Starts a snapshot if one is due. The replica must have applied all its rows.
    pub(super) fn start_if_due<S: StateMachine>(&mut self, replica: &mut Replica<S>) {
        let (shared, growth) = (&replica.instance.0, replica.growth);
        let every = shared.log.snapshot_every;
        // A state that is larger than the limit is not written again until the log has grown by as
        // much, so the work stays proportional to the traffic.
        let bytes = every
            .bytes
            .max(shared.counters.snapshot_bytes.load(Relaxed));
        let is_missing = replica.instance.needs_snapshot();
        if (growth.entries < every.entries && growth.bytes < bytes && !is_missing)
            // A new leader first serves the clients that have been waiting.
            || self.term_began.elapsed() < shared.log.election_timeout
            || self.running.as_ref().is_some_and(|task| !task.is_finished())
        {
            return;
        }
        let Ok(machine) = Arc::clone(&replica.machine).try_lock_owned() else {
            return;
        };
        if is_missing {
            tracing::warn!("rows or snapshots of the log were deleted; writing a new snapshot");
        }
        replica.growth = Growth::default();
        let (instance, at) = (replica.instance.clone(), replica.tail.last().clone());
        let trimmed = Arc::clone(&self.trimmed);
        self.running = Some(replica.instance.spawn(async move {
            let content = AssertUnwindSafe(instance.aside(move || machine.snapshot()));
            let Ok(content) = content.catch_unwind().await else {
                instance.0.counters.prepare_failures.fetch_add(1, Relaxed);
                tracing::error!("cannot take a snapshot, because the state machine panicked");
                return;
            };
            let (digest, content) = instance
                .aside(move || (Digest::of(&[&content]), content))
                .await;
            let (mut trimmed, mut pause) = (trimmed.lock().await, instance.0.log.election_timeout);
            while let Err(error) = save(&instance, &at, (digest, &content), &mut trimmed).await {
                instance.0.counters.prepare_failures.fetch_add(1, Relaxed);
                tracing::warn!(%error, "cannot write a snapshot and trim the log; will retry");
                sleep(pause).await;
                pause = MAINTENANCE.min(2 * pause);
            }
        }));
    }
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        if let Some(task) = &self.running {
            task.abort();
        }
    }
}

async fn save(
    instance: &Instance,
    at: &Row,
    content: (Digest, &[u8]),
    trimmed: &mut Option<u64>,
) -> Result<(), StoreError> {
    let (shared, counters) = (&instance.0, &instance.0.counters);
    let mut database = Connection::new(&shared.store, shared.log.scaled(MAINTENANCE));
    snapshots::write(instance, &mut database, at.link(), content).await?;
    instance.update(|state| state.needs_snapshot = false);
    counters.snapshots.fetch_add(1, Relaxed);
    counters.snapshot_index.store(at.last_index(), Release);
    counters
        .snapshot_bytes
        .store(content.1.len() as u64, Relaxed);
    snapshots::trim(&mut database, at.idx, trimmed).await
}
