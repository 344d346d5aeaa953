//! The archive: one JSON line per ended transaction, for history beyond the retention period.
//!
//! A transaction is archived when it ends, not when its retention expires. At that point its record
//! is complete and still in the state, and readers do not have to wait for the retention period.
//! The driver only queues the id; a separate thread looks it up and writes it. Decisions and
//! responses never wait for the archive: if the queue is full, the transaction is skipped and
//! counted.
//!
//! Each transaction that is still retained after a crash is written at least once, because a new
//! leader rescans those that ended since the last readable line. The same XID can therefore appear
//! twice.

mod files;
mod last;
mod record;

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::{Receiver, SyncSender, TrySendError, sync_channel},
    },
    thread,
    time::Duration,
};

use accede_core::{Transaction, WallTime, Xid};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::{files::Files, last::LastInstant, record::line};
use crate::{
    Error, clock,
    limits::{ARCHIVE_BATCH, ARCHIVE_BATCH_BYTES, ARCHIVE_QUEUE},
    pipeline::machine::SharedState,
    telemetry::metrics::Metrics,
};

/// Where the archive is and how large it may become.
#[derive(Clone, Debug)]
pub(crate) struct ArchiveConfig {
    pub(crate) directory: PathBuf,
    pub(crate) bytes: u64,
}

enum Job {
    /// This transaction ended at this time.
    Ended(Xid, WallTime),
    /// This daemon became the leader, so scan for transactions that ended without being archived.
    CatchUp,
}

/// The handle to the thread that writes the archive.
pub(crate) struct Archive {
    /// The queue of jobs for the archive's thread; `None` once the archive is closed.
    jobs: Mutex<Option<SyncSender<Job>>>,
    ended: Mutex<Option<oneshot::Receiver<()>>>,
    metrics: Arc<Metrics>,
    /// Whether the queue was full at the last attempt to add a job.
    behind: AtomicBool,
}

impl Archive {
    /// Opens the directory and starts the thread.
    pub(crate) fn start(
        config: &ArchiveConfig,
        state: SharedState,
        metrics: Arc<Metrics>,
    ) -> Result<Self, Error> {
        let failed = |source| Error::Archive {
            directory: config.directory.clone(),
            source,
        };
        let (files, last) = Files::open(&config.directory, config.bytes).map_err(failed)?;
        let (jobs, queue) = sync_channel(ARCHIVE_QUEUE);
        let (ended_sender, ended) = oneshot::channel();
        let mut writer = Writer {
            state,
            files,
            metrics: Arc::clone(&metrics),
            last,
            lines: Vec::new(),
            waiting: 0,
            failing: false,
        };
        thread::Builder::new()
            .name("accede-archive".to_owned())
            .spawn(move || {
                writer.run(&queue);
                // Release the directory lock before signaling, so that the waiter can reopen the
                // archive.
                drop(writer);
                // Ignore a send error, which only means that nothing waits for the archive's thread
                // to end.
                let _ = ended_sender.send(());
            })
            .map_err(failed)?;
        Ok(Self {
            jobs: Mutex::new(Some(jobs)),
            ended: Mutex::new(Some(ended)),
            metrics,
            behind: AtomicBool::new(false),
        })
    }

    /// Queues a transaction that has ended, without blocking.
    pub(crate) fn ended(&self, xid: Xid) {
        self.queue(Job::Ended(xid, clock::wall()));
    }

    /// Queues a scan for missing transactions after this daemon became the leader, without
    /// blocking.
    pub(crate) fn catch_up(&self) {
        self.queue(Job::CatchUp);
    }

    fn queue(&self, job: Job) {
        let jobs = self.jobs.lock();
        let Some(jobs) = jobs.as_ref() else {
            return;
        };
        match jobs.try_send(job) {
            Ok(()) => self.behind.store(false, Relaxed),
            Err(TrySendError::Full(_)) => {
                self.metrics.archive_dropped("behind", 1);
                if !self.behind.swap(true, Relaxed) {
                    tracing::warn!(
                        "the archive cannot keep up, so transactions are missing from it: \
                         accede_archive_dropped_total counts them; nothing else is affected"
                    );
                }
            }
            // The archive's thread has panicked, and the panic was already printed. Count the
            // transaction as dropped.
            Err(TrySendError::Disconnected(_)) => self.metrics.archive_dropped("behind", 1),
        }
    }

    /// Writes what is queued and ends the thread, within `limit`.
    pub(crate) async fn close(&self, limit: Duration) {
        drop(self.jobs.lock().take());
        let ended = self.ended.lock().take();
        if let Some(ended) = ended
            && tokio::time::timeout(limit, ended).await.is_err()
        {
            tracing::warn!("could not finish the archive in time; the next start writes the rest");
        }
    }
}

/// The state of the archive's thread.
struct Writer {
    state: SharedState,
    files: Files,
    metrics: Arc<Metrics>,
    last: LastInstant,
    /// Lines that are not written yet.
    lines: Vec<u8>,
    waiting: u64,
    /// Whether the last write failed.
    failing: bool,
}

impl Writer {
    fn run(&mut self, jobs: &Receiver<Job>) {
        while let Ok(first) = jobs.recv() {
            let mut ended = Vec::new();
            for job in std::iter::once(first).chain(jobs.try_iter().take(ARCHIVE_BATCH - 1)) {
                match job {
                    Job::Ended(xid, wall) => ended.push((xid, wall)),
                    Job::CatchUp => self.catch_up(),
                }
            }
            self.take(&ended);
            self.write();
        }
        if let Err(error) = self.files.sync() {
            tracing::warn!(%error, "could not fsync the archive");
        }
    }

    /// Looks up the transactions and buffers their lines.
    fn take(&mut self, ended: &[(Xid, WallTime)]) {
        let found: Vec<_> = {
            let state = self.state.read();
            let known = ended.iter();
            let known = known.filter_map(|(xid, wall)| Some((state.transaction(*xid)?, *wall)));
            known.map(|(known, wall)| (known.clone(), wall)).collect()
        };
        let gone = (ended.len() - found.len()) as u64;
        if gone > 0 {
            self.metrics.archive_dropped("forgotten", gone);
            tracing::warn!(
                transactions = gone,
                "transactions were forgotten before they could be archived: the retention is too \
                 short for this load"
            );
        }
        for (transaction, wall) in &found {
            self.add(transaction, Some(*wall));
        }
    }

    /// Buffers a transaction's line. `ended` is the wall time of its end, if that was observed.
    fn add(&mut self, transaction: &Transaction, ended: Option<WallTime>) {
        self.lines.extend(line(transaction, ended));
        self.waiting += 1;
        self.last.note(transaction.xid(), transaction.ended_at());
        if self.lines.len() >= ARCHIVE_BATCH_BYTES {
            self.write();
        }
    }

    /// Archives the retained transactions that ended after the archive's last line, and those that
    /// ended at the same instant but are missing.
    fn catch_up(&mut self) {
        let (mut from, until) = (self.last.at.unwrap_or_default(), self.state.read().now());
        let mut after = None;
        let mut added = 0_u64;
        loop {
            let found: Vec<_> = {
                let state = self.state.read();
                let known = state.ended_from(from, after).take(ARCHIVE_BATCH);
                known.cloned().collect()
            };
            let Some(newest) = found.last() else { break };
            let ended_at = newest.ended_at().unwrap_or_default();
            (from, after) = (ended_at, Some(newest.xid()));
            // Skip transactions that ended after this scan began, because they are queued for the
            // archive separately.
            let ended_before = |t: &&Transaction| t.ended_at().is_some_and(|at| at <= until);
            for transaction in found.iter().filter(ended_before) {
                if !self.last.has(transaction) {
                    self.add(transaction, None);
                    added += 1;
                }
            }
            self.write();
            // Stop once the scan reaches transactions that ended after it began, which are queued
            // for the archive separately.
            if ended_at > until {
                break;
            }
        }
        tracing::debug!(transactions = added, "the archive has caught up");
    }

    fn write(&mut self) {
        if self.lines.is_empty() {
            return;
        }
        let count = std::mem::take(&mut self.waiting);
        let written = self.files.write(&self.lines);
        self.lines.clear();
        match written {
            Ok(removed) => {
                self.metrics.archived.increment(count);
                self.metrics.archive_removed.increment(removed);
                if std::mem::take(&mut self.failing) {
                    tracing::info!("writing to the archive works again");
                }
            }
            Err(error) => {
                self.metrics.archive_dropped("failed", count);
                if !std::mem::replace(&mut self.failing, true) {
                    tracing::warn!(
                        %error,
                        "cannot write to the archive, so transactions are missing from it; nothing \
                         else is affected"
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
