//! A standalone segment writer with group commit but no replication or state machine, used as the
//! baseline in benchmarks.

use std::future::Future;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::config::LogConfig;
use crate::error::OpenError;
use crate::stats::LogStats;
use crate::wal::format::Kind;
use crate::wal::queue::Wal;
use crate::wal::recover::{self, RunMode};
use crate::wal::{LogEntry, Mark};

/// The Raft term of every entry that this standalone writer appends.
const TERM: u64 = 1;

/// Appends entries to a dedicated directory. Never point it at the directory of a [`crate::Log`].
#[derive(Debug)]
pub struct Appender {
    wal: Arc<Wal>,
    next: Mutex<u64>,
}

impl Appender {
    /// Opens a directory, blocking while the segments are read.
    ///
    /// # Errors
    /// See [`crate::Log::open`].
    pub fn open(config: &LogConfig) -> Result<Self, OpenError> {
        let opened = recover::open(config, RunMode::Threads)?;
        let wal = Wal::threaded(opened.writer)
            .map_err(OpenError::io("start a thread for", &config.data_dir))?;
        let next = wal
            .shared
            .memory
            .lock()
            .last()
            .map_or(0, |mark| mark.index + 1);
        Ok(Self {
            wal: Arc::new(wal),
            next: Mutex::new(next),
        })
    }

    /// Queues an entry and returns a future that resolves once it is durable. The queue is
    /// unbounded, so the caller must provide backpressure.
    pub fn append(&self, payload: Bytes) -> impl Future<Output = io::Result<()>> + Send + use<> {
        let (tx, rx) = oneshot::channel();
        let queued = {
            let mut next = self.next.lock();
            let entry = LogEntry {
                term: TERM,
                index: *next,
                kind: Kind::Command,
                payload,
            };
            *next += 1;
            // The caller may have dropped the receiver.
            let done = Box::new(move |result| drop(tx.send(result)));
            self.wal.append(vec![entry], done)
        };
        async move {
            queued?;
            rx.await
                .unwrap_or_else(|_| Err(io::ErrorKind::BrokenPipe.into()))
        }
    }

    /// Discards all entries so that their segments can be reused.
    ///
    /// # Errors
    /// The log has failed.
    pub async fn forget(&self) -> io::Result<()> {
        let last = *self.next.lock();
        match last.checked_sub(1) {
            Some(index) => self.wal.purge(Mark { term: TERM, index }).await,
            None => Ok(()),
        }
    }

    /// Returns the write statistics.
    pub fn stats(&self) -> LogStats {
        self.wal.shared.counters.read()
    }

    /// Flushes the queue and releases the directory. This call blocks.
    pub fn close(&self) {
        self.wal.close();
    }
}
