//! The write-ahead log: segment files, a single writer and recovery. It stores terms and indexes
//! but knows nothing about consensus.

mod damaged;
pub(crate) mod format;
mod locations;
pub(crate) mod memory;
pub(crate) mod preallocator;
pub(crate) mod queue;
pub(crate) mod recover;
pub(crate) mod scan;
mod synced;
pub(crate) mod tail;
pub(crate) mod writer;

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::format::Kind;
use self::memory::Memory;
use crate::error::LogFailure;
use crate::stats::Counters;

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogEntry {
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// Always a kind for which [`Kind::is_entry`] is true.
    pub(crate) kind: Kind,
    pub(crate) payload: Bytes,
}

impl From<format::Record<'_>> for LogEntry {
    fn from(record: format::Record<'_>) -> Self {
        Self {
            term: record.term,
            index: record.index,
            kind: record.kind,
            payload: Bytes::copy_from_slice(record.payload),
        }
    }
}

/// A vote: the highest term seen, the candidate voted for, and whether that candidate won.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) node: u64,
    pub(crate) committed: bool,
}

/// Called once, when an operation is durable or has failed.
pub(crate) type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

/// An operation for the writer, which makes operations durable in order.
pub(crate) enum Op {
    Append {
        entries: Vec<LogEntry>,
        done: Completion,
    },
    Vote {
        vote: Vote,
        done: Completion,
    },
    Truncate {
        after: Option<Mark>,
        done: Completion,
    },
    Purge {
        upto: Mark,
        done: Completion,
    },
    /// Records that the log again has every entry that a truncation at startup may have removed.
    CaughtUp {
        done: Completion,
    },
    /// Writes the commit position as the last step of a clean shutdown. That record gets a separate
    /// write, so finding it at startup proves that all earlier writes were fsynced.
    Close {
        done: Completion,
    },
}

impl Op {
    fn done(self) -> Completion {
        match self {
            Self::Append { done, .. }
            | Self::Vote { done, .. }
            | Self::Truncate { done, .. }
            | Self::Purge { done, .. }
            | Self::CaughtUp { done }
            | Self::Close { done } => done,
        }
    }
}

/// State shared between the writer and the rest of the log.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) memory: Mutex<Memory>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) failure: Failure,
    /// Whether the log was truncated at startup and has not caught up with a leader since.
    pub(crate) is_truncated: AtomicBool,
}

/// The first failure, kept permanently.
#[derive(Clone, Debug)]
pub(crate) struct Failure(watch::Sender<Option<LogFailure>>);

impl Failure {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    /// Records the first failure. Later failures are its consequences and are ignored.
    pub(crate) fn set(&self, failure: LogFailure) {
        self.0.send_if_modified(|slot| {
            let first = slot.is_none();
            if first {
                tracing::error!(%failure, "the log failed");
                *slot = Some(failure);
            }
            first
        });
    }

    pub(crate) fn get(&self) -> Option<LogFailure> {
        self.0.borrow().clone()
    }

    /// Waits until the log fails, which may be never.
    pub(crate) async fn wait(&self) -> LogFailure {
        let mut watch = self.0.subscribe();
        let seen = match watch.wait_for(Option::is_some).await {
            Ok(seen) => seen.clone(),
            Err(_) => None,
        };
        match seen {
            Some(failure) => failure,
            // `self` holds the sender, so the channel cannot close while this waits.
            None => std::future::pending().await,
        }
    }
}
