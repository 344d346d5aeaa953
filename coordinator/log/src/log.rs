//! The log's public handle.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::watch;

use crate::cluster::Member;
use crate::config::{ClusterId, LogConfig};
use crate::error::{LogFailure, OpenError, ProposeError};
use crate::raft::types::InFlight;
use crate::rows::Instance;
use crate::stats::{Counters, LogStats};
use crate::wal::Failure;
use crate::{StateMachine, raft, rows};

/// Whether this replica is currently the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// This replica is the leader. The caller should now propose the first entry of its leadership.
    Leader {
        /// The term, which is higher than that of any other earlier leader.
        term: u64,
    },
    /// Another replica is the leader, or there is none. Redirect callers to the leader. A leader
    /// that has lost contact with its quorum or its database counts as none, but may resume in the same term.
    Follower {
        /// The leader's node id, if known.
        leader: Option<u64>,
    },
}

enum Engine<S: StateMachine> {
    Raft(raft::engine::Engine<S>),
    Rows(rows::engine::Engine<S>),
}

struct Inner<S: StateMachine> {
    engine: Engine<S>,
    cluster: ClusterId,
    config: LogConfig,
    max_entry_bytes: usize,
    in_flight: Arc<InFlight>,
    leadership: watch::Receiver<Leadership>,
    counters: Arc<Counters>,
    failure: Failure,
    stopping: Arc<AtomicBool>,
}

/// A handle to the log. Clones are cheap and refer to the same log.
///
/// A single task applies entries in index order. Call [`Log::shutdown`] before the process exits.
/// Dropping the log without it is equivalent to a crash: safe, but slower to reopen.
pub struct Log<S: StateMachine> {
    inner: Arc<Inner<S>>,
}

impl<S: StateMachine> Clone for Log<S> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<S: StateMachine> std::fmt::Debug for Log<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log")
            .field("cluster", &self.inner.cluster)
            .finish_non_exhaustive()
    }
}

/// A pending entry. Resolves to the state machine's response once the entry is durable and applied.
/// Dropping it does not cancel the entry.
#[derive(Debug)]
pub struct Proposal<R: Send + Sync + 'static> {
    answer: Answer<R>,
    failure: Failure,
}

#[derive(Debug)]
enum Answer<R: Send + Sync + 'static> {
    Raft(raft::engine::Answer<R>),
    Rows(rows::engine::Answer<R>),
}

impl<R: Send + Sync + 'static> Future for Proposal<R> {
    type Output = Result<R, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let unknown = |reason: String| Err(ProposeError::Unknown { reason });
        Poll::Ready(match &mut self.answer {
            Answer::Raft(answer) => match ready!(Pin::new(answer).poll(cx)) {
                Ok(answer) => raft::engine::response(answer),
                Err(_) => unknown(stop_reason(&self.failure)),
            },
            Answer::Rows(answer) => ready!(Pin::new(answer).poll(cx))
                .unwrap_or_else(|_| unknown("this instance is no longer the leader".to_owned())),
        })
    }
}

pub(crate) fn stopped(failure: &Failure) -> ProposeError {
    ProposeError::Stopped {
        reason: stop_reason(failure),
    }
}

fn stop_reason(failure: &Failure) -> String {
    failure
        .get()
        .map_or_else(|| "the log was shut down".to_owned(), |why| why.to_string())
}

impl<S: StateMachine> Log<S> {
    /// Opens the directory, restores the newest snapshot into `machine` and applies all committed
    /// entries. The first start creates a cluster with this node as its only voter.
    ///
    /// # Errors
    /// Every [`OpenError`] names the file, the cause and the remedy. No task is left running.
    pub async fn open(config: LogConfig, machine: S) -> Result<Self, OpenError> {
        Self::run(config, machine, None).await
    }

    /// Opens a cluster member's log. If the directory is empty, this first waits until another
    /// member has a cluster, or until all members are reachable and can bootstrap one.
    ///
    /// # Errors
    /// See [`Log::open`]. The member is stopped on error.
    pub async fn open_as(member: &Member, machine: S) -> Result<Self, OpenError> {
        let opened = async {
            let config = member.find_cluster().await?;
            Self::run(config, machine, Some(member.clone())).await
        };
        opened.await.inspect_err(|_| member.stop())
    }

    /// Opens the log in an instance's store, and creates it if the store has none. Waits while the
    /// database is unavailable; [`Instance::trouble`] says why.
    ///
    /// # Errors
    /// [`OpenError::Store`] names the cause and the remedy. The instance is stopped on error.
    pub async fn open_on(instance: &Instance, machine: S) -> Result<Self, OpenError> {
        let opened = rows::engine::Engine::open(instance, machine).await;
        let engine = opened.inspect_err(|_| instance.stop())?;
        let inner = Arc::new(Inner {
            cluster: engine.cluster,
            config: engine.config().clone(),
            max_entry_bytes: rows::limits::ENTRY_BYTES,
            in_flight: Arc::default(),
            leadership: engine.leadership(),
            counters: Arc::clone(engine.counters()),
            failure: engine.failure.clone(),
            stopping: Arc::default(),
            engine: Engine::Rows(engine),
        });
        Ok(Self { inner })
    }

    async fn run(config: LogConfig, machine: S, member: Option<Member>) -> Result<Self, OpenError> {
        // Boxed, because nesting it in a caller's future exceeds the compiler's recursion limit.
        let opening = raft::engine::Engine::open(&config, machine, member).boxed();
        let engine = opening.await?;
        let inner = Arc::new(Inner {
            cluster: engine.cluster,
            max_entry_bytes: config.max_entry_bytes(),
            config,
            in_flight: Arc::default(),
            leadership: engine.leadership.clone(),
            counters: Arc::clone(&engine.shared.counters),
            failure: engine.shared.failure.clone(),
            stopping: Arc::clone(&engine.shared.stopping),
            engine: Engine::Raft(engine),
        });
        Ok(Self { inner })
    }

    /// The cluster this log belongs to.
    pub fn cluster_id(&self) -> ClusterId {
        self.inner.cluster
    }

    /// Returns the size of the largest entry that [`Log::propose`] accepts, in bytes.
    pub fn max_entry_bytes(&self) -> usize {
        self.inner.max_entry_bytes
    }

    /// Proposes an entry and returns once it is queued. Await the [`Proposal`] for the response.
    ///
    /// Entries from one task are logged in the order in which it proposed them. Many proposals can
    /// be in flight and share an fsync.
    ///
    /// # Errors
    /// [`ProposeError::TooLarge`], [`ProposeError::Overloaded`] and [`ProposeError::Stopped`]: the entry was not queued.
    pub async fn propose(&self, entry: Bytes) -> Result<Proposal<S::Response>, ProposeError> {
        let inner = &*self.inner;
        let (bytes, limit) = (entry.len(), inner.max_entry_bytes);
        if bytes > limit {
            return Err(ProposeError::TooLarge { bytes, limit });
        }
        if inner.stopping.load(Relaxed) || inner.failure.get().is_some() {
            return Err(stopped(&inner.failure));
        }
        let (most, most_bytes) = (inner.config.max_in_flight, inner.config.max_in_flight_bytes);
        let permit = inner
            .in_flight
            .admit(bytes, most, most_bytes)
            .map_err(|entries| ProposeError::Overloaded { entries })?;
        let answer = match &inner.engine {
            Engine::Raft(engine) => Answer::Raft(engine.propose(entry, permit).await?),
            Engine::Rows(engine) => Answer::Rows(engine.propose(entry, permit)),
        };
        let failure = inner.failure.clone();
        Ok(Proposal { answer, failure })
    }

    /// Returns a receiver that tracks whether this replica is the leader.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Waits until a read of the state machine is linearizable: every entry committed before the
    /// call is applied, and this replica was still the leader during the call.
    ///
    /// # Errors
    /// - [`ProposeError::NotLeader`]: send the read to the leader.
    /// - [`ProposeError::Unknown`]: the leader cannot reach a quorum; retry.
    /// - [`ProposeError::Stopped`]: the log has stopped.
    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        match &self.inner.engine {
            Engine::Raft(engine) => engine.read_barrier().await,
            Engine::Rows(engine) => engine.read_barrier().await,
        }
    }

    /// Returns the log's statistics. This is cheap.
    pub fn stats(&self) -> LogStats {
        self.inner.counters.read()
    }

    /// Waits until the log fails, which may be never. The caller should print the failure and exit.
    /// No proposal succeeds after a failure.
    pub async fn failed(&self) -> LogFailure {
        self.inner.failure.wait().await
    }

    /// Returns the failure that stopped the log, if any.
    pub fn failure(&self) -> Option<LogFailure> {
        self.inner.failure.get()
    }

    /// Takes a snapshot of the applied state and waits until it is on disk. Returns immediately if
    /// the newest snapshot is up to date, and in a store, where only the leader's schedule takes
    /// snapshots.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`] if the log stops first.
    pub async fn snapshot_now(&self) -> Result<(), ProposeError> {
        match &self.inner.engine {
            Engine::Raft(engine) => engine.snapshot_now().await,
            Engine::Rows(_) => Ok(()),
        }
    }

    /// Returns a backup of the applied state for [`crate::backup::restore`].
    ///
    /// # Errors
    /// The log has stopped, or its snapshot cannot be read.
    pub async fn backup(&self) -> io::Result<Vec<u8>> {
        match &self.inner.engine {
            Engine::Raft(engine) => engine.backup().await,
            Engine::Rows(engine) => Ok(engine.backup().await),
        }
    }

    /// Flushes pending writes, stops all tasks and threads, and releases the directory so that it
    /// can be reopened. Pending proposals fail with [`ProposeError::Unknown`].
    ///
    /// # Errors
    /// Returns the failure that had already stopped the log, if any.
    pub async fn shutdown(&self) -> Result<(), LogFailure> {
        self.inner.stopping.store(true, Relaxed);
        let closed = match &self.inner.engine {
            Engine::Raft(engine) => engine.shutdown().await,
            Engine::Rows(engine) => {
                engine.shutdown().await;
                Ok(())
            }
        };
        self.failure().map_or(closed, Err)
    }
}
