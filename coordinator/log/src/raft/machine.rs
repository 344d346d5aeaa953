//! Adapts the caller's state machine to the replication core.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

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
use crate::snapshot::{Covers, SnapshotFile, Snapshots, Unusable};
use crate::stats::Counters;
use crate::wal::Failure;

/// State shared between the task that applies entries and the log's handles.
#[derive(Clone)]
pub(crate) struct Around {
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) failure: Failure,
    /// Notified when a snapshot is due.
    pub(crate) wanted: Arc<Notify>,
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
    around: Around,
    every: SnapshotEvery,
    applied: Option<LogId>,
    members: StoredMembers,
    since: SnapshotEvery,
}

impl<S: StateMachine> Machine<S> {
    pub(crate) fn new(machine: S, around: Around, every: SnapshotEvery) -> Self {
        Self {
            machine: Arc::new(Mutex::new(machine)),
            around,
            every,
            applied: None,
            members: StoredMembers::default(),
            since: SnapshotEvery {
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
                self.since.entries += 1;
                self.since.bytes += bytes.len() as u64;
                Some(self.state_machine().apply(log_id.index, &bytes))
            }
            EntryPayload::Membership(members) => {
                self.members = StoredMembers::new(Some(log_id), members);
                None
            }
        };
        self.applied = Some(log_id);
        self.around
            .counters
            .applied_index
            .store(log_id.index, Relaxed);
        if self.since.entries >= self.every.entries || self.since.bytes >= self.every.bytes {
            self.since = SnapshotEvery {
                entries: 0,
                bytes: 0,
            };
            self.around.wanted.notify_one();
        }
        response
    }

    /// Replaces the state with the contents of a snapshot.
    pub(crate) fn restore(&mut self, covers: &Covers, content: &[u8]) -> Result<(), String> {
        self.state_machine().restore(content)?;
        self.restored(covers).map_err(|e| e.to_string())
    }

    fn restored(&mut self, covers: &Covers) -> io::Result<()> {
        let members = members::decode(&covers.members)?;
        self.applied = covers.last.map(types::log_id);
        self.members = StoredMembers::new(covers.members_at.map(types::log_id), members);
        let index = covers.last.map_or(0, |mark| mark.index);
        self.around.counters.applied_index.store(index, Relaxed);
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
        let snapshots = &self.around.snapshots;
        snapshots.write(&self.covers(), &content).map(drop)
    }

    fn covers(&self) -> Covers {
        Covers {
            last: self.applied.as_ref().map(types::mark),
            members_at: self.members.log_id().as_ref().map(types::mark),
            members: members::encode(self.members.membership()),
        }
    }

    async fn builder(&self) -> Builder {
        let machine = Arc::clone(&self.machine);
        Builder {
            content: Arc::new(aside(move || machine.lock().snapshot()).await),
            covers: self.covers(),
            around: self.around.clone(),
        }
    }
}

impl<S> Drop for Machine<S> {
    /// The core drops the state machine when it exits. Unless a shutdown was requested, this
    /// records a failure, so that the process does not keep running without a log.
    fn drop(&mut self) {
        if !self.around.stopping.load(Relaxed) {
            let what = "the task that applies entries exited".to_owned();
            self.around.failure.set(LogFailure::Core { what });
        }
    }
}

/// The location of a snapshot's bytes.
#[derive(Debug)]
pub(crate) enum Content {
    OnDisk(SnapshotFile),
    /// Bytes that were received from the leader and have been validated.
    Received(Vec<u8>),
}

/// Runs slow work on a blocking thread, so that heartbeats continue meanwhile.
pub(crate) async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down and will drop this task.
        Err(_) => std::future::pending().await,
    }
}

impl Around {
    /// Writes a snapshot. An error stops the log.
    async fn write(&self, covers: &Covers, content: &Arc<Vec<u8>>) -> io::Result<SnapshotFile> {
        let snapshots = Arc::clone(&self.snapshots);
        let (covers, content) = (covers.clone(), Arc::clone(content));
        let written = aside(move || snapshots.write(&covers, &content)).await;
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
    covers: Covers,
    content: Arc<Vec<u8>>,
    around: Around,
}

pub(crate) fn meta(covers: &Covers) -> io::Result<SnapshotMeta> {
    let members = members::decode(&covers.members)?;
    Ok(SnapshotMeta {
        last_log_id: covers.last.map(types::log_id),
        last_membership: StoredMembers::new(covers.members_at.map(types::log_id), members),
    })
}

impl<R: Send + Sync + 'static> RaftSnapshotBuilder<Types<R>> for Builder {
    type SnapshotData = Content;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types<R>, Content>> {
        let file = self.around.write(&self.covers, &self.content).await?;
        Ok(SnapshotOf::<Types<R>, _> {
            meta: meta(&self.covers)?,
            snapshot: Content::OnDisk(file),
        })
    }
}

impl<S: StateMachine> RaftStateMachine<Types<S::Response>> for Machine<S> {
    type SnapshotData = Content;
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
            .around
            .snapshots
            .latest()
            .and_then(|(covers, _)| covers.last);
        if !force && newest == applied {
            return None;
        }
        Some(self.builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.builder().await
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Content) -> io::Result<()> {
        let content = Arc::new(match snapshot {
            Content::Received(content) => content,
            Content::OnDisk(file) => {
                aside(move || file.read())
                    .await
                    .map_err(Unusable::into_io)?
                    .1
            }
        });
        let covers = Covers {
            last: meta.last_log_id.as_ref().map(types::mark),
            members_at: meta.last_membership.log_id().as_ref().map(types::mark),
            members: members::encode(meta.last_membership.membership()),
        };
        // The core purges the log only after this function returns, so a crash in between loses
        // nothing.
        self.around.write(&covers, &content).await?;
        let machine = Arc::clone(&self.machine);
        let restored = aside(move || machine.lock().restore(&content)).await;
        restored.map_err(io::Error::other)?;
        self.restored(&covers)
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types<S::Response>, Content>>> {
        let Some((covers, file)) = self.around.snapshots.latest() else {
            return Ok(None);
        };
        Ok(Some(SnapshotOf::<Types<S::Response>, _> {
            meta: meta(&covers)?,
            snapshot: Content::OnDisk(file),
        }))
    }
}
