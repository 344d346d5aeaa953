//! Disaster recovery from a backup, or from one member after the quorum is permanently lost.
//!
//! Both produce a single node with the same cluster id and a new lineage. Other members then join
//! it with empty data directories. A log moves in the same way, through a final backup. All
//! functions in this module block.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;

use crate::identity::{self, Identity, NodeIdentity};
use crate::raft::{members, types};
use crate::snapshot::{self, Coverage};
use crate::start::{self, Recovered};
use crate::wal::recover::RunMode;
use crate::wal::tail::Copies;
use crate::wal::{Mark, Vote};
use crate::{ClusterId, LogConfig, OpenError, StateMachine};

/// After a restore or recovery, the log skips this many indexes, so that the index of a lost entry
/// is never reused.
pub(crate) const INDEX_GAP: u64 = 1 << 40;

/// Takes the place of the membership in a final backup. No release reads a backup's membership, so
/// all of them accept this, and no encoded membership is so short.
const FINAL: &[u8] = b"final";

/// A validated backup.
#[derive(Debug)]
pub struct Backup {
    /// The cluster that the backup was taken from.
    pub cluster: ClusterId,
    last: Mark,
    is_final: bool,
    pub(crate) content: Vec<u8>,
}

impl Backup {
    /// Validates the bytes returned by [`crate::Log::backup`].
    ///
    /// # Errors
    /// The bytes are damaged or are not a backup.
    pub fn read(bytes: Vec<u8>) -> io::Result<Self> {
        let cluster = snapshot::cluster_of(&bytes);
        let (coverage, content) =
            snapshot::decode(cluster, bytes).map_err(snapshot::Unusable::into_io)?;
        let last = coverage
            .last
            .ok_or_else(|| io::Error::other("it contains no log entries"))?;
        Ok(Self {
            cluster,
            last,
            is_final: coverage.members == FINAL,
            content,
        })
    }

    /// Returns the index of the last entry in the backup.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.last.index
    }

    /// Returns whether the log was retired, so that the backup has everything that it acknowledged.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.is_final
    }
}

/// Builds a backup of a state that does not come from a snapshot file.
pub(crate) fn encode(cluster: ClusterId, index: u64, content: &[u8]) -> Vec<u8> {
    encode_with(cluster, index, &[], content)
}

/// Like [`encode`], for a retired log.
pub(crate) fn encode_final(cluster: ClusterId, index: u64, content: &[u8]) -> Vec<u8> {
    encode_with(cluster, index, FINAL, content)
}

fn encode_with(cluster: ClusterId, index: u64, members: &[u8], content: &[u8]) -> Vec<u8> {
    let coverage = Coverage {
        last: Some(Mark { term: 1, index }),
        members: members.to_vec(),
        ..Coverage::default()
    };
    [
        &snapshot::encode_header(cluster, &coverage, content),
        content,
    ]
    .concat()
}

/// Restores a backup into an empty directory. `adjust` may modify the state before it is written.
///
/// # Errors
/// The directory is not empty or cannot be written, or the state cannot be read.
pub fn restore<S: StateMachine>(
    config: &LogConfig,
    backup: &Backup,
    mut machine: S,
    adjust: impl FnOnce(&mut S),
) -> Result<(), OpenError> {
    let dir = &config.data_dir;
    if identity::read(config.fs.as_ref(), dir)?.is_some() {
        return Err(OpenError::unfit(
            dir,
            "it already contains a log; specify an empty directory",
        ));
    }
    refuse_parent(config)?;
    let unreadable = |why| OpenError::unfit(dir, format!("the backup cannot be read: {why}"));
    machine.restore(&backup.content).map_err(unreadable)?;
    let mut config = config.clone();
    config.cluster_id = Some(backup.cluster);
    // An explicit node identity keeps the directory from bootstrapping an empty cluster if a crash
    // interrupts the restore.
    config.node_identity = Some(NodeIdentity {
        node: identity::random_id()?,
        lineage: identity::random_id()?,
    });
    let opened = open(&config, machine, Copies::NoneNeeded)?;
    continue_as_single_node(&config, opened, backup.last, adjust)
}

/// Converts a stopped member's directory into that of a single node, and returns its last entry.
/// All entries are kept, because the others may have committed some without this member knowing.
///
/// # Errors
/// The directory is in use, contains no log, or cannot be written.
pub fn recover<S: StateMachine>(
    config: &LogConfig,
    machine: S,
    adjust: impl FnOnce(&mut S),
) -> Result<u64, OpenError> {
    let (opened, last) = apply_all(config, machine, Copies::NoneNeeded)?;
    continue_as_single_node(config, opened, last, adjust).map(|()| last.index)
}

/// Retires a stopped node's directory, so that it never serves again, and returns its final backup.
/// A repeated call returns the backup again.
///
/// Only a sole voter's directory is accepted. Any other may lack committed entries, and the other
/// members could continue without it.
///
/// # Errors
/// The directory is in use, contains no log, has a damaged last write, belongs to a cluster with
/// other voters, or cannot be written.
pub fn retire<S: StateMachine>(config: &LogConfig, machine: S) -> Result<Vec<u8>, OpenError> {
    let mut config = config.clone();
    config.opens_retired = true;
    let (mut opened, last) = apply_all(&config, machine, Copies::None)?;
    let own = opened.identity.node_identity(&config);
    let members = opened.machine.members().membership().clone();
    if !members.voter_ids().eq([own.node]) {
        return Err(OpenError::unfit(
            &config.data_dir,
            "it belongs to one of several members, so it may lack committed entries, and the \
             others could continue without it. It was not retired. Start the cluster, remove all \
             members but one with `accede cluster remove`, stop that one, and take the final \
             backup of its directory. If the quorum is permanently lost, use `accede cluster recover` \
             instead of removing them",
        ));
    }
    let content = opened.machine.state_machine().snapshot();
    let retired = Identity {
        node_identity: Some(own),
        is_retired: true,
        ..opened.identity
    };
    identity::write(config.fs.as_ref(), &config.data_dir, retired)?;
    Ok(encode_final(retired.cluster, last.index, &content))
}

/// Returns whether the data directory has a log that is not retired. An unreadable one counts.
#[must_use]
pub fn holds_log(config: &LogConfig) -> bool {
    let (fs, dir) = (config.fs.as_ref(), &config.data_dir);
    let names = fs.list(dir).unwrap_or_default();
    names.iter().any(|name| name == identity::NAME)
        && !matches!(identity::read(fs, dir), Ok(Some(found)) if found.is_retired)
}

/// Opens an existing directory and applies all of its entries, committed or not. Also returns the
/// last one.
fn apply_all<S: StateMachine>(
    config: &LogConfig,
    machine: S,
    if_alone: Copies,
) -> Result<(Recovered<S>, Mark), OpenError> {
    let dir = &config.data_dir;
    let empty = || {
        OpenError::unfit(
            dir,
            "it contains no log; specify the data directory of a member that has one",
        )
    };
    if identity::read(config.fs.as_ref(), dir)?.is_none() {
        refuse_parent(config)?;
        return Err(empty());
    }
    let mut opened = open(config, machine, if_alone)?;
    let from = opened.machine.applied().map_or(0, |id| id.index + 1);
    let unreadable = || OpenError::io("read the log in", dir);
    for entry in opened.wal.read(from..u64::MAX).map_err(unreadable())? {
        opened
            .machine
            .apply_entry(types::from_log(entry).map_err(unreadable())?);
    }
    let last = types::mark(&opened.machine.applied().ok_or_else(empty)?);
    Ok((opened, last))
}

/// Fails if the given directory contains a data directory instead of being one. Giving the parent
/// is an easy mistake, and no daemon would look for data there.
fn refuse_parent(config: &LogConfig) -> Result<(), OpenError> {
    let (fs, dir) = (config.fs.as_ref(), &config.data_dir);
    let names = fs.list(dir).unwrap_or_default();
    let mut below = names.iter().map(|name| dir.join(name));
    match below.find(|below| identity::is_in(fs, below)) {
        Some(below) => {
            let why = format!(
                "it contains the data directory {}; specify the directory that data_dir is set to",
                below.display()
            );
            Err(OpenError::unfit(dir, why))
        }
        None => Ok(()),
    }
}

fn open<S: StateMachine>(
    config: &LogConfig,
    machine: S,
    if_alone: Copies,
) -> Result<Recovered<S>, OpenError> {
    let opened = start::recover(config, machine, RunMode::Inline, if_alone)?;
    opened.shared.stopping.store(true, Relaxed);
    Ok(opened)
}

/// Makes the node the only voter, and gives it a new lineage id so that it refuses its former
/// peers. The snapshot is written last: the node cannot lead until the snapshot exists, so the
/// operation can be repeated after a crash.
fn continue_as_single_node<S: StateMachine>(
    config: &LogConfig,
    mut opened: Recovered<S>,
    last: Mark,
    adjust: impl FnOnce(&mut S),
) -> Result<(), OpenError> {
    let (dir, node) = (&config.data_dir, opened.identity.node_identity(config).node);
    let node_identity = Some(NodeIdentity {
        node,
        lineage: identity::random_id()?,
    });
    identity::write(
        config.fs.as_ref(),
        dir,
        Identity {
            node_identity,
            ..opened.identity
        },
    )?;
    let voted = opened.wal.shared.memory.lock().vote;
    let term = last.term.max(voted.map_or(0, |vote| vote.term)) + 1;
    let saved = opened.wal.save_vote(Vote {
        term,
        node,
        committed: false,
    });
    let saved = tokio::task::coop::unconstrained(saved).now_or_never();
    saved
        .expect("an inline writer completes immediately")
        .map_err(OpenError::io("write the log in", dir))?;
    let mark = Some(Mark {
        term,
        index: last.index + INDEX_GAP,
    });
    let coverage = Coverage {
        last: mark,
        membership_entry: mark,
        members: members::encode(&members::alone(node)),
    };
    let machine = opened.machine.state_machine();
    adjust(machine);
    let written = opened
        .shared
        .snapshots
        .write(&coverage, &machine.snapshot());
    written
        .map(drop)
        .map_err(OpenError::io("write a snapshot to", dir))
}
