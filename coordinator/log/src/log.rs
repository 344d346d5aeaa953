//! The log's public handle.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::StateMachine;
use crate::cluster::Member;
use crate::config::{ClusterId, LogConfig};
use crate::error::{LogFailure, OpenError, ProposeError};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::raft::core::{self, Core, manage_snapshots, watch_leadership};
use crate::raft::machine::{LogShared, run_blocking};
use crate::raft::types::{Command, InFlight, Types, Waiter};
use crate::start;
use crate::stats::LogStats;
use crate::wal::Failure;
use crate::wal::queue::Wal;
use crate::wal::recover::RunMode;
use crate::wal::tail::Copies;

/// Whether this replica is currently the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// This replica is the leader. The caller should now propose the first entry of its leadership.
    Leader {
        /// The Raft term, which is higher than that of any other earlier leader.
        term: u64,
    },
    /// Another replica is the leader, or there is none. Redirect callers to the leader. A leader
    /// that has lost contact with its quorum counts as none, but may resume in the same term.
    Follower {
        /// The leader's node id, if known.
        leader: Option<u64>,
    },
}

struct Inner<S: StateMachine> {
    raft: Core<S>,
    wal: Arc<Wal>,
    shared: LogShared,
    cluster: ClusterId,
    member: Option<Member>,
    in_flight: Arc<InFlight>,
    config: LogConfig,
    leadership: watch::Receiver<Leadership>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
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
            .field("data_dir", &self.inner.config.data_dir)
            .finish_non_exhaustive()
    }
}

/// A pending entry. Resolves to the state machine's response once the entry is durable and applied.
/// Dropping it does not cancel the entry.
#[derive(Debug)]
pub struct Proposal<R: Send + Sync + 'static> {
    answer: oneshot::Receiver<ClientWriteResult<Types<R>>>,
    failure: Failure,
}

impl<R: Send + Sync + 'static> Future for Proposal<R> {
    type Output = Result<R, ProposeError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answer).poll(cx));
        let unknown = |reason: String| ProposeError::Unknown { reason };
        Poll::Ready(match answer {
            Ok(Ok(written)) => written
                .data
                .ok_or_else(|| unknown("the entry was applied without a response".to_owned())),
            Ok(Err(ClientWriteError::ForwardToLeader(to))) => Err(ProposeError::NotLeader {
                leader: to.leader_id,
            }),
            Ok(Err(other)) => Err(unknown(other.to_string())),
            Err(_) => Err(unknown(stop_reason(&self.failure))),
        })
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

    async fn run(config: LogConfig, machine: S, member: Option<Member>) -> Result<Self, OpenError> {
        let run_mode = if config.writes_inline {
            RunMode::Inline
        } else {
            RunMode::Threads
        };
        let for_recovery = config.clone();
        let recovered = tokio::task::spawn_blocking(move || {
            start::recover(&for_recovery, machine, run_mode, Copies::None)
        });
        let recovered = recovered
            .await
            .map_err(|panic| core::not_started(&config, &panic))??;
        let (wal, shared) = (Arc::clone(&recovered.wal), recovered.shared.clone());
        let cluster = recovered.identity.cluster;
        let raft = match core::start(&config, recovered, member.as_ref()).await {
            Ok(raft) => raft,
            Err(error) => {
                // Release the directory before the caller sees the error.
                run_blocking(move || wal.end()).await;
                return Err(error);
            }
        };
        let (leadership_tx, leadership) = watch::channel(Leadership::Follower { leader: None });
        let watcher = tokio::spawn(watch_leadership(
            raft.clone(),
            member.clone(),
            leadership_tx,
            shared.clone(),
        ));
        let keeper = tokio::spawn(manage_snapshots(raft.clone(), shared.clone()));
        let inner = Inner {
            raft,
            wal,
            shared,
            cluster,
            member,
            in_flight: Arc::default(),
            config,
            leadership,
            tasks: Mutex::new(vec![watcher, keeper]),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// The cluster this log belongs to.
    pub fn cluster_id(&self) -> ClusterId {
        self.inner.cluster
    }

    /// Returns the size of the largest entry that [`Log::propose`] accepts, in bytes.
    pub fn max_entry_bytes(&self) -> usize {
        self.inner.config.max_entry_bytes()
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
        let (bytes, limit) = (entry.len(), inner.config.max_entry_bytes());
        if bytes > limit {
            return Err(ProposeError::TooLarge { bytes, limit });
        }
        let failure = &inner.shared.failure;
        if inner.shared.stopping.load(Relaxed) || failure.get().is_some() {
            return Err(ProposeError::Stopped {
                reason: stop_reason(failure),
            });
        }
        let (most, most_bytes) = (inner.config.max_in_flight, inner.config.max_in_flight_bytes);
        let permit = inner
            .in_flight
            .admit(bytes, most, most_bytes)
            .map_err(|entries| ProposeError::Overloaded { entries })?;
        let (tx, answer) = oneshot::channel();
        let waiter = Waiter { answer: tx, permit };
        match inner
            .raft
            .client_write_ff(Command(entry), Some(waiter))
            .await
        {
            Ok(()) => Ok(Proposal {
                answer,
                failure: failure.clone(),
            }),
            Err(_) => Err(ProposeError::Stopped {
                reason: stop_reason(failure),
            }),
        }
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
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::ReadsWithoutMajority) {
            return Ok(());
        }
        match self
            .inner
            .raft
            .ensure_linearizable(ReadPolicy::ReadIndex)
            .await
        {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(ProposeError::NotLeader {
                    leader: to.leader_id,
                })
            }
            Err(RaftError::APIError(other)) => Err(ProposeError::Unknown {
                reason: other.to_string(),
            }),
            Err(RaftError::Fatal(_)) => Err(ProposeError::Stopped {
                reason: stop_reason(&self.inner.shared.failure),
            }),
        }
    }

    /// Returns the log's statistics. This is cheap.
    pub fn stats(&self) -> LogStats {
        self.inner.shared.counters.read()
    }

    /// Waits until the log fails, which may be never. The caller should print the failure and exit.
    /// No proposal succeeds after a failure.
    pub async fn failed(&self) -> LogFailure {
        self.inner.shared.failure.wait().await
    }

    /// Returns the failure that stopped the log, if any.
    pub fn failure(&self) -> Option<LogFailure> {
        self.inner.shared.failure.get()
    }

    /// Takes a snapshot of the applied state and waits until it is on disk. Returns immediately if
    /// the newest snapshot is up to date.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`] if the log stops first.
    pub async fn snapshot_now(&self) -> Result<(), ProposeError> {
        let inner = &*self.inner;
        let stopped = || ProposeError::Stopped {
            reason: stop_reason(&inner.shared.failure),
        };
        let target = inner.shared.counters.applied_index.load(Relaxed);
        let mut metrics = inner.raft.data_metrics();
        loop {
            let done = metrics
                .borrow_and_update()
                .snapshot
                .is_some_and(|id| id.index >= target);
            if done {
                return Ok(());
            }
            inner
                .raft
                .trigger()
                .snapshot()
                .await
                .map_err(|_| stopped())?;
            metrics.changed().await.map_err(|_| stopped())?;
        }
    }

    /// Returns a backup of the applied state for [`crate::backup::restore`].
    ///
    /// # Errors
    /// The log has stopped, or its snapshot cannot be read.
    pub async fn backup(&self) -> io::Result<Vec<u8>> {
        self.snapshot_now().await.map_err(io::Error::other)?;
        let latest = self.inner.shared.snapshots.latest();
        let (_, file) = latest.ok_or(io::ErrorKind::NotFound)?;
        run_blocking(move || file.bytes()).await
    }

    /// Flushes pending writes, stops all tasks and threads, and releases the directory so that it
    /// can be reopened. Pending proposals fail with [`ProposeError::Unknown`].
    ///
    /// # Errors
    /// Returns the failure that had already stopped the log, if any.
    pub async fn shutdown(&self) -> Result<(), LogFailure> {
        let inner = &*self.inner;
        inner.shared.stopping.store(true, Relaxed);
        if let Some(member) = &inner.member {
            member.stop();
        }
        let tasks = std::mem::take(&mut *inner.tasks.lock());
        for task in &tasks {
            task.abort();
        }
        let joined = inner.raft.shutdown().await.map_err(|e| e.to_string());
        let wal = Arc::clone(&inner.wal);
        let closed = tokio::task::spawn_blocking(move || wal.close()).await;
        if let Some(failure) = inner.shared.failure.get() {
            return Err(failure);
        }
        joined
            .and_then(|()| closed.map_err(|e: tokio::task::JoinError| e.to_string()))
            .map_err(|what| LogFailure::Core { what })
    }
}
