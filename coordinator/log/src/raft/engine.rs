//! A running log in a data directory, alone or replicated.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::core::{self, Core, manage_snapshots, watch_leadership};
use super::machine::{LogShared, run_blocking};
use super::types::{Command, Permit, Types, Waiter};
use crate::cluster::Member;
use crate::config::{ClusterId, LogConfig};
use crate::error::{LogFailure, OpenError, ProposeError};
use crate::log::stopped;
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::wal::queue::Wal;
use crate::wal::recover::RunMode;
use crate::wal::tail::Copies;
use crate::{Leadership, StateMachine, start};

pub(crate) type Answer<R> = oneshot::Receiver<ClientWriteResult<Types<R>>>;

pub(crate) struct Engine<S: StateMachine> {
    raft: Core<S>,
    wal: Arc<Wal>,
    pub(crate) shared: LogShared,
    pub(crate) cluster: ClusterId,
    member: Option<Member>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// Converts the replication core's answer to a proposal.
pub(crate) fn response<R: Send + Sync + 'static>(
    answer: ClientWriteResult<Types<R>>,
) -> Result<R, ProposeError> {
    let unknown = |reason: String| ProposeError::Unknown { reason };
    match answer {
        Ok(written) => written
            .data
            .ok_or_else(|| unknown("the entry was applied without a response".to_owned())),
        Err(ClientWriteError::ForwardToLeader(to)) => Err(ProposeError::NotLeader {
            leader: to.leader_id,
        }),
        Err(other) => Err(unknown(other.to_string())),
    }
}

impl<S: StateMachine> Engine<S> {
    pub(crate) async fn open(
        config: &LogConfig,
        machine: S,
        member: Option<Member>,
    ) -> Result<Self, OpenError> {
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
            .map_err(|panic| core::not_started(config, &panic))??;
        let (wal, shared) = (Arc::clone(&recovered.wal), recovered.shared.clone());
        let cluster = recovered.identity.cluster;
        let raft = match core::start(config, recovered, member.as_ref()).await {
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
        Ok(Self {
            raft,
            wal,
            shared,
            cluster,
            member,
            leadership,
            tasks: Mutex::new(vec![watcher, keeper]),
        })
    }

    pub(crate) async fn propose(
        &self,
        entry: Bytes,
        permit: Permit,
    ) -> Result<Answer<S::Response>, ProposeError> {
        let (tx, answer) = oneshot::channel();
        let waiter = Waiter { answer: tx, permit };
        let queued = self.raft.client_write_ff(Command(entry), Some(waiter));
        queued.await.map_err(|_| stopped(&self.shared.failure))?;
        Ok(answer)
    }

    pub(crate) async fn read_barrier(&self) -> Result<(), ProposeError> {
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::ReadsWithoutMajority) {
            return Ok(());
        }
        match self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(ProposeError::NotLeader {
                    leader: to.leader_id,
                })
            }
            Err(RaftError::APIError(other)) => Err(ProposeError::Unknown {
                reason: other.to_string(),
            }),
            Err(RaftError::Fatal(_)) => Err(stopped(&self.shared.failure)),
        }
    }

    pub(crate) async fn snapshot_now(&self) -> Result<(), ProposeError> {
        let stopped = || stopped(&self.shared.failure);
        let target = self.shared.counters.applied_index.load(Relaxed);
        let mut metrics = self.raft.data_metrics();
        loop {
            let done = metrics
                .borrow_and_update()
                .snapshot
                .is_some_and(|id| id.index >= target);
            if done {
                return Ok(());
            }
            let trigger = self.raft.trigger();
            trigger.snapshot().await.map_err(|_| stopped())?;
            metrics.changed().await.map_err(|_| stopped())?;
        }
    }

    pub(crate) async fn backup(&self) -> io::Result<Vec<u8>> {
        self.snapshot_now().await.map_err(io::Error::other)?;
        let latest = self.shared.snapshots.latest();
        let (_, file) = latest.ok_or(io::ErrorKind::NotFound)?;
        run_blocking(move || file.bytes()).await
    }

    pub(crate) async fn shutdown(&self) -> Result<(), LogFailure> {
        if let Some(member) = &self.member {
            member.stop();
        }
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in &tasks {
            task.abort();
        }
        let joined = self.raft.shutdown().await.map_err(|e| e.to_string());
        let wal = Arc::clone(&self.wal);
        let closed = tokio::task::spawn_blocking(move || wal.close()).await;
        joined
            .and_then(|()| closed.map_err(|e: tokio::task::JoinError| e.to_string()))
            .map_err(|what| LogFailure::Core { what })
    }
}
