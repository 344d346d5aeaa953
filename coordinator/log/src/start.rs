//! Rebuilds the state machine at startup from the newest valid snapshot and the log.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use openraft::EntryPayload;
use tokio::sync::{Notify, watch};

use crate::StateMachine;
use crate::config::LogConfig;
use crate::error::OpenError;
use crate::identity::Identity;
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::raft::machine::{LogShared, Machine};
use crate::raft::types::{self, Members};
use crate::snapshot::{SnapshotFile, Snapshots, Unusable};
use crate::wal::Mark;
use crate::wal::format::VERSION;
use crate::wal::queue::Wal;
use crate::wal::recover::{self, RunMode};
use crate::wal::tail::{Copies, Tail};

/// Number of entries that are read at a time during replay.
const CHUNK: u64 = 1024;

/// An open log whose committed entries have been applied to the state machine.
pub(crate) struct Recovered<S> {
    pub(crate) wal: Arc<Wal>,
    pub(crate) machine: Machine<S>,
    pub(crate) shared: LogShared,
    pub(crate) identity: Identity,
    /// Whether the log is new: it has no entries and no snapshot.
    pub(crate) fresh: bool,
}

impl<S: StateMachine> Recovered<S> {
    /// Advances the log to the snapshot if the snapshot is ahead of it, as after an install or a
    /// restore. Otherwise new entries would get indexes that the snapshot covers, and would not be
    /// applied.
    pub(crate) async fn close_gap(&self) -> std::io::Result<()> {
        let last = self.wal.shared.memory.lock().last().map(|mark| mark.index);
        match self.machine.applied().filter(|id| Some(id.index) > last) {
            Some(applied) => self.wal.purge(types::mark(&applied)).await,
            None => Ok(()),
        }
    }
}

/// Opens the directory and applies all committed entries. `if_alone` says how to treat a damaged
/// last write if this node is the only voter. Blocks.
pub(crate) fn recover<S: StateMachine>(
    config: &LogConfig,
    machine: S,
    run_mode: RunMode,
    if_alone: Copies,
) -> Result<Recovered<S>, OpenError> {
    let (opened, tail) = recover::read(config, run_mode)?;
    let identity = opened.identity;
    let wal = match run_mode {
        RunMode::Threads => Wal::threaded(opened.writer)
            .map_err(OpenError::io("start a thread for", &config.data_dir))?,
        RunMode::Inline => Wal::inline(opened.writer),
    };
    let counters = Arc::clone(&wal.shared.counters);
    let snapshots = Snapshots::new(
        Arc::clone(&config.fs),
        config.data_dir.clone(),
        identity.cluster,
        Arc::clone(&counters),
    );
    let shared = LogShared {
        snapshots: Arc::new(snapshots),
        counters,
        failure: wal.shared.failure.clone(),
        snapshot_due: Arc::new(Notify::new()),
        written: watch::Sender::new(0),
        stopping: Arc::default(),
    };
    let mut machine = Machine::new(machine, shared.clone(), config.snapshot_every);
    let start = Start {
        config,
        identity,
        wal: &wal,
        snapshots: &shared.snapshots,
    };
    let caught_up = start
        .load_snapshot(&mut machine)
        .and_then(|()| start.replay(&mut machine, tail, if_alone));
    if let Err(error) = caught_up {
        shared.stopping.store(true, Relaxed);
        // Release the directory before the caller sees the error.
        wal.end();
        return Err(error);
    }
    let fresh = machine.applied().is_none() && wal.shared.memory.lock().last().is_none();
    Ok(Recovered {
        wal: Arc::new(wal),
        machine,
        shared,
        identity,
        fresh,
    })
}

struct Start<'a> {
    config: &'a LogConfig,
    identity: Identity,
    wal: &'a Wal,
    snapshots: &'a Snapshots,
}

impl Start<'_> {
    fn load_snapshot<S: StateMachine>(&self, machine: &mut Machine<S>) -> Result<(), OpenError> {
        let dir = &self.config.data_dir;
        let purged = self.wal.shared.memory.lock().purged;
        let mut damaged = None;
        for (mark, file) in self.snapshots.list().map_err(OpenError::io("list", dir))? {
            let covered = purged.is_none_or(|purged| purged.index <= mark.index);
            if !covered {
                break;
            }
            match self.load(machine, &file)? {
                None => return Ok(()),
                Some(what) => {
                    tracing::error!(
                        file = %file.path().display(), what,
                        "a snapshot is damaged; trying the previous one"
                    );
                    damaged.get_or_insert((file, what));
                }
            }
        }
        match (damaged, purged) {
            (_, None) => Ok(()),
            (Some((file, what)), Some(_)) => Err(OpenError::DamagedSnapshot {
                file: file.path().to_path_buf(),
                what,
            }),
            (None, Some(purged)) => Err(OpenError::Missing {
                dir: dir.clone(),
                what: format!("a snapshot that covers the entries up to {}", purged.index),
            }),
        }
    }

    /// Restores one snapshot. Returns a description of the damage if the file is damaged.
    fn load<S: StateMachine>(
        &self,
        machine: &mut Machine<S>,
        file: &SnapshotFile,
    ) -> Result<Option<String>, OpenError> {
        let path = file.path().to_path_buf();
        let (coverage, content) = match file.read() {
            Ok(read) => read,
            Err(Unusable::Damaged(what)) => return Ok(Some(what)),
            Err(Unusable::Newer(found)) => {
                let supported = u32::from(VERSION);
                return Err(OpenError::NewerVersion {
                    file: path,
                    found,
                    supported,
                });
            }
            Err(Unusable::OtherCluster(found)) => {
                let expected = self.snapshots.cluster;
                return Err(OpenError::OtherCluster {
                    file: path,
                    expected,
                    found,
                });
            }
            Err(Unusable::Io(e)) => return Err(OpenError::io("read", &path)(e)),
        };
        machine
            .restore(&coverage, &content)
            .map_err(|reason| OpenError::Restore { file: path, reason })?;
        self.snapshots
            .set_latest(coverage, file.clone(), content.len() as u64);
        Ok(None)
    }

    /// Applies the committed entries. With one voter, every entry on disk is committed, because
    /// this replica alone is a majority.
    fn replay<S: StateMachine>(
        &self,
        machine: &mut Machine<S>,
        tail: Tail,
        if_alone: Copies,
    ) -> Result<(), OpenError> {
        let last = self.wal.shared.memory.lock().last();
        let is_alone = self.is_alone(machine, last)?;
        tail.repair(
            &self.wal.shared,
            if is_alone {
                if_alone
            } else {
                Copies::Elsewhere
            },
        )?;
        let committed = if is_alone {
            last
        } else {
            self.wal.shared.memory.lock().committed
        };
        self.wal.shared.memory.lock().committed = committed;
        let (Some(committed), from) = (committed, next_index(machine)) else {
            return Ok(());
        };
        self.for_each_entry(from..committed.index + 1, |entry| {
            machine.apply_entry(entry);
        })
    }

    /// Returns whether this replica is the only voter, according to the last membership in the
    /// snapshot and the log.
    fn is_alone<S: StateMachine>(
        &self,
        machine: &Machine<S>,
        last: Option<Mark>,
    ) -> Result<bool, OpenError> {
        let mut members: Members = machine.members().membership().clone();
        let end = last.map_or(0, |mark| mark.index + 1);
        self.for_each_entry(next_index(machine)..end, |entry| {
            if let EntryPayload::Membership(set) = entry.payload {
                members = set;
            }
        })?;
        let me = self.identity.node_identity(self.config).node;
        let voters: Vec<u64> = members.voter_ids().collect();
        // Detect a wrong `node_id` setting. Only the node that bootstrapped the cluster is checked,
        // because a node that joined later is absent from earlier memberships.
        let is_unnamed = members.nodes().any(|(_, node)| node.addr.is_empty());
        if self.identity.node_identity.is_none() && is_unnamed && members.get_node(&me).is_none() {
            return Err(OpenError::Config {
                what: format!("this is node {me}, but the log's members are {voters:?}"),
            });
        }
        #[cfg(feature = "planted-bugs")]
        if planted::is(Bug::UndecidedEntriesApplied) {
            return Ok(true);
        }
        Ok(voters == [me])
    }

    fn for_each_entry(
        &self,
        range: std::ops::Range<u64>,
        mut visit: impl FnMut(types::Entry),
    ) -> Result<(), OpenError> {
        let read = OpenError::io;
        let mut from = range.start;
        while from < range.end {
            let to = range.end.min(from + CHUNK);
            let dir = &self.config.data_dir;
            for entry in self
                .wal
                .read(from..to)
                .map_err(read("read the log in", dir))?
            {
                visit(types::from_log(entry).map_err(read("read the log in", dir))?);
            }
            from = to;
        }
        Ok(())
    }
}

fn next_index<S: StateMachine>(machine: &Machine<S>) -> u64 {
    machine.applied().map_or(0, |applied| applied.index + 1)
}
