//! Atomic counters that the write path updates and any thread can read.

use std::sync::atomic::{
    AtomicU64,
    Ordering::{Acquire, Relaxed},
};
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::Stopwatch;

/// The log's current position, and its activity since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogStats {
    /// Fsyncs (`fdatasync`) of segment contents. Excludes segment preparation and snapshots, which
    /// proposals do not wait for.
    pub forced_writes: u64,
    /// Fsyncs outside the write path: segment preparation, snapshots and startup.
    pub forced_writes_aside: u64,
    /// Entries appended.
    pub entries: u64,
    /// Bytes written to segments, including record overhead.
    pub bytes: u64,
    /// Total time spent in writes and their fsyncs.
    pub flush_time: Duration,
    /// The longest single write, including its fsync.
    pub flush_time_max: Duration,
    /// How long the write in progress has taken so far; zero if there is none.
    pub flush_time_pending: Duration,
    /// Snapshots written.
    pub snapshots: u64,
    /// Index covered by the newest snapshot; 0 if there is none.
    pub snapshot_index: u64,
    /// Size of the newest snapshot file, in bytes.
    pub snapshot_bytes: u64,
    /// Segment files in use, excluding spares.
    pub segments: u64,
    /// Index of the last durable entry.
    pub durable_index: u64,
    /// Index of the last applied entry.
    pub applied_index: u64,
    /// Failures to prepare the next segment, for example on a full disk. The log keeps running only
    /// until the current segment is full, so alert on this. In a store, failures to write a
    /// snapshot or to trim, which let the tables grow.
    pub prepare_failures: u64,
}

/// The counters behind [`LogStats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) fsyncs: AtomicU64,
    pub(crate) background_fsyncs: AtomicU64,
    pub(crate) entries: AtomicU64,
    pub(crate) bytes: AtomicU64,
    pub(crate) flush_nanos: AtomicU64,
    pub(crate) flush_nanos_max: AtomicU64,
    pub(crate) flushing: Mutex<Option<Stopwatch>>,
    pub(crate) snapshots: AtomicU64,
    pub(crate) snapshot_index: AtomicU64,
    pub(crate) snapshot_bytes: AtomicU64,
    pub(crate) segments: AtomicU64,
    pub(crate) durable_index: AtomicU64,
    pub(crate) applied_index: AtomicU64,
    pub(crate) prepare_failures: AtomicU64,
}

impl Counters {
    /// Records a completed write and its fsync.
    pub(crate) fn flushed(&self, bytes: usize, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        *self.flushing.lock() = None;
        self.fsyncs.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes as u64, Relaxed);
        self.flush_nanos.fetch_add(nanos, Relaxed);
        self.flush_nanos_max.fetch_max(nanos, Relaxed);
    }

    /// Reads all counters. Each value is accurate, but they are not read atomically together.
    pub(crate) fn read(&self) -> LogStats {
        // Each index trails the next. In this order, none seems to have overtaken the next one.
        let snapshot_index = self.snapshot_index.load(Acquire);
        let applied_index = self.applied_index.load(Acquire);
        let durable_index = self.durable_index.load(Acquire);
        LogStats {
            forced_writes: self.fsyncs.load(Relaxed),
            forced_writes_aside: self.background_fsyncs.load(Relaxed),
            entries: self.entries.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            flush_time: Duration::from_nanos(self.flush_nanos.load(Relaxed)),
            flush_time_max: Duration::from_nanos(self.flush_nanos_max.load(Relaxed)),
            flush_time_pending: self
                .flushing
                .lock()
                .map_or(Duration::ZERO, Stopwatch::elapsed),
            snapshots: self.snapshots.load(Relaxed),
            snapshot_index,
            snapshot_bytes: self.snapshot_bytes.load(Relaxed),
            segments: self.segments.load(Relaxed),
            durable_index,
            applied_index,
            prepare_failures: self.prepare_failures.load(Relaxed),
        }
    }
}
