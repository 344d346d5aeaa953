//! Adapts the caller's state machine to the replication core.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool,
    Ordering::{Relaxed, Release},
};

use futures_util::{Stream, TryStreamExt};
use openraft::alias::SnapshotOf;
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::members;
use super::types::{self, Command, Entry, LogId, SnapshotMeta, StoredMembers, Types};
use crate::StateMachine;
use crate::config::SnapshotEvery;
use crate::error::LogFailure;
use crate::snapshot::{Coverage, SnapshotFile, Snapshots, Unusable};
use crate::stats::Counters;
use crate::wal::Failure;

/// State shared between the task that applies entries and the log's handles.
#[derive(Clone)]
pub(crate) struct LogShared {
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) failure: Failure,
    /// Notified when a snapshot is due.
    pub(crate) snapshot_due: Arc<Notify>,
    /// Incremented whenever a snapshot has been written to disk.
    pub(crate) written: watch::Sender<u64>,
    /// Set when the log is shut down deliberately.
    pub(crate) stopping: Arc<AtomicBool>,
}

/// The caller's state machine, with its last applied entry and membership.
pub(crate) struct Machine<S> {
    // The lock is never contended: a blocking thread uses the state machine only while the owning
    // task waits for it.
    machine: Arc<Mutex<S>>,
    shared: LogShared,
    every: SnapshotEvery,
    applied: Option<LogId>,
    members: StoredMembers,
    since_snapshot: SnapshotEvery,
}

impl<S: StateMachine> Machine<S> {
    pub(crate) fn new(machine: S, shared: LogShared, every: SnapshotEvery) -> Self {
        Self {
            machine: Arc::new(Mutex::new(machine)),
            shared,
            every,
            applied: None,
            members: StoredMembers::default(),
            since_snapshot: SnapshotEvery {
                entries: 0,
                bytes: 0,
            },
        }
    }

    pub(crate) fn applied(&self) -> Option<LogId> {
        self.applied
    }

    pub(crate) fn members(&self) -> &StoredMembers {
        &self.members
    }

    /// Applies one committed entry.
    pub(crate) fn apply_entry(&mut self, entry: Entry) -> Option<S::Response> {
        let log_id = entry.log_id;
        let response = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(Command(bytes)) => {
                self.since_snapshot.entries += 1;
                self.since_snapshot.bytes += bytes.len() as u64;
                Some(self.state_machine().apply(log_id.index, &bytes))
            }
            EntryPayload::Membership(members) => {
                self.members = StoredMembers::new(Some(log_id), members);
                None
            }
        };
        self.applied = Some(log_id);
        self.shared
            .counters
            .applied_index
            .store(log_id.index, Release);
        if self.since_snapshot.entries >= self.every.entries
            || self.since_snapshot.bytes >= self.every.bytes
        {
            self.since_snapshot = SnapshotEvery {
                entries: 0,
                bytes: 0,
            };
            self.shared.snapshot_due.notify_one();
        }
        response
    }

    /// Replaces the state with the contents of a snapshot.
    pub(crate) fn restore(&mut self, coverage: &Coverage, content: &[u8]) -> Result<(), String> {
        self.state_machine().restore(content)?;
        self.restored(coverage).map_err(|e| e.to_string())
    }

    fn restored(&mut self, coverage: &Coverage) -> io::Result<()> {
        let members = members::decode(&coverage.members)?;
        self.applied = coverage.last.map(types::log_id);
        self.members = StoredMembers::new(coverage.membership_entry.map(types::log_id), members);
        let index = coverage.last.map_or(0, |mark| mark.index);
        self.shared.counters.applied_index.store(index, Release);
        Ok(())
    }

    /// Returns the caller's state machine, for use between entries.
    pub(crate) fn state_machine(&mut self) -> &mut S {
        let machine = Arc::get_mut(&mut self.machine);
        machine
            .expect("the blocking task has released the state machine")
            .get_mut()
    }

    /// Writes a snapshot of the applied state on the caller's thread.
    pub(crate) fn write_snapshot(&self) -> io::Result<()> {
        let content = self.machine.lock().snapshot();
        let snapshots = &self.shared.snapshots;
        snapshots.write(&self.coverage(), &content).map(drop)
    }

    fn coverage(&self) -> Coverage {
        Coverage {
            last: self.applied.as_ref().map(types::mark),
            membership_entry: self.members.log_id().as_ref().map(types::mark),
            members: members::encode(self.members.membership()),
        }
    }

    async fn builder(&self) -> Builder {
        let machine = Arc::clone(&self.machine);
        Builder {
            content: Arc::new(run_blocking(move || machine.lock().snapshot()).await),
            coverage: self.coverage(),
            shared: self.shared.clone(),
        }
    }
}

impl<S> Drop for Machine<S> {
    /// openraft drops the state machine when it exits. Unless a shutdown was requested, this
    /// records a failure, so that the process does not keep running without a log.
    fn drop(&mut self) {
        if !self.shared.stopping.load(Relaxed) {
            let what = "the task that applies entries exited".to_owned();
            self.shared.failure.set(LogFailure::Core { what });
        }
    }
}

/// The location of a snapshot's bytes.
#[derive(Debug)]
pub(crate) enum SnapshotContent {
    OnDisk(SnapshotFile),
    /// Bytes that were received from the leader and have been validated.
    Received(Vec<u8>),
}

/// Runs slow work on a blocking thread, so that heartbeats continue meanwhile.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down and will drop this task.
        Err(_) => std::future::pending().await,
    }
}

impl LogShared {
    /// Writes a snapshot. An error stops the log.
    async fn write(&self, coverage: &Coverage, content: &Arc<Vec<u8>>) -> io::Result<SnapshotFile> {
        let snapshots = Arc::clone(&self.snapshots);
        let (coverage, content) = (coverage.clone(), Arc::clone(content));
        let written = run_blocking(move || snapshots.write(&coverage, &content)).await;
        match &written {
            Ok(_) => self.written.send_modify(|count| *count += 1),
            Err(error) => {
                let (fs, dir) = (self.snapshots.fs.as_ref(), self.snapshots.dir.clone());
                self.failure
                    .set(LogFailure::of_io(fs, dir, "writing a snapshot", error));
            }
        }
        written
    }
}

/// A serialized state that is waiting to be written as a snapshot.
pub(crate) struct Builder {
    coverage: Coverage,
    content: Arc<Vec<u8>>,
    shared: LogShared,
}

pub(crate) fn meta(coverage: &Coverage) -> io::Result<SnapshotMeta> {
    let members = members::decode(&coverage.members)?;
    Ok(SnapshotMeta {
        last_log_id: coverage.last.map(types::log_id),
        last_membership: StoredMembers::new(coverage.membership_entry.map(types::log_id), members),
    })
}

impl<R: Send + Sync + 'static> RaftSnapshotBuilder<Types<R>> for Builder {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types<R>, SnapshotContent>> {
        let file = self.shared.write(&self.coverage, &self.content).await?;
        Ok(SnapshotOf::<Types<R>, _> {
            meta: meta(&self.coverage)?,
            snapshot: SnapshotContent::OnDisk(file),
        })
    }
}

impl<S: StateMachine> RaftStateMachine<Types<S::Response>> for Machine<S> {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembers)> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types<S::Response>>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            debug_assert!(
                self.applied
                    .is_none_or(|applied| applied.index < entry.index()),
                "entries are applied in order and once"
            );
            let response = self.apply_entry(entry);
            match responder {
                Some(responder) => responder.send(response),
                // A follower that is catching up applies many entries, so yield to let it answer
                // heartbeats.
                None => tokio::task::coop::consume_budget().await,
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let applied = self.applied.as_ref().map(types::mark);
        let newest = self
            .shared
            .snapshots
            .latest()
            .and_then(|(coverage, _)| coverage.last);
        if !force && newest == applied {
            return None;
        }
        Some(self.builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotContent,
    ) -> io::Result<()> {
        let content = Arc::new(match snapshot {
            SnapshotContent::Received(content) => content,
            SnapshotContent::OnDisk(file) => {
                run_blocking(move || file.read())
                    .await
                    .map_err(Unusable::into_io)?
                    .1
            }
        });
        let coverage = Coverage {
            last: meta.last_log_id.as_ref().map(types::mark),
            membership_entry: meta.last_membership.log_id().as_ref().map(types::mark),
            members: members::encode(meta.last_membership.membership()),
        };
        // openraft purges the log only after this function has written the received snapshot, so a
        // crash in between loses nothing.
        self.shared.write(&coverage, &content).await?;
        let machine = Arc::clone(&self.machine);
        let restored = run_blocking(move || machine.lock().restore(&content)).await;
        restored.map_err(io::Error::other)?;
        self.restored(&coverage)
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types<S::Response>, SnapshotContent>>> {
        let Some((coverage, file)) = self.shared.snapshots.latest() else {
            return Ok(None);
        };
        Ok(Some(SnapshotOf::<Types<S::Response>, _> {
            meta: meta(&coverage)?,
            snapshot: SnapshotContent::OnDisk(file),
        }))
    }
}
