//! The log's error types, grouped by what the caller can do about them.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use crate::config::ClusterId;
use crate::fs::Fs;

/// Why a data directory could not be opened. The directory is unchanged, except that a torn,
/// unacknowledged write may have been truncated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process holds the lock on the data directory.
    ///
    /// Remedy: Stop the other daemon, or give this one its own `data_dir`.
    #[error(
        "data directory {} is in use by another daemon: stop that daemon, or give this one its own directory",
        dir.display()
    )]
    AnotherDaemon {
        /// The data directory.
        dir: PathBuf,
    },
    /// A file in the data directory belongs to a different cluster than the configured one.
    ///
    /// Remedy: Point `data_dir` at this cluster's data directory, or correct `cluster_id`.
    #[error(
        "{} belongs to cluster {found}, but this daemon is configured for cluster {expected}: point it at the right data directory",
        file.display()
    )]
    OtherCluster {
        /// The file with the mismatched cluster id.
        file: PathBuf,
        /// The configured cluster.
        expected: ClusterId,
        /// The cluster the file was written for.
        found: ClusterId,
    },
    /// A newer version of Accede wrote a file in a format that this version cannot read.
    ///
    /// Remedy: Start the newer version again.
    #[error(
        "{} has format version {found}, but this daemon only supports up to {supported}: \
         start the newer version that wrote this directory",
        file.display()
    )]
    NewerVersion {
        /// The file.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The newest version this build reads.
        supported: u32,
    },
    /// A part of the log that was already durable can no longer be read. Acknowledged entries may
    /// follow it, so the log is not truncated.
    ///
    /// Remedy: On a single node, restore the directory from a backup. In a cluster, restart this
    /// member with an empty data directory, so that it gets its data from the leader.
    #[error(
        "{} is damaged at byte {offset}: {what}. Acknowledged entries may follow, so the log \
         was not truncated; restore the directory from a backup, or remove this replica and \
         let it rejoin",
        file.display()
    )]
    DamagedMiddle {
        /// The segment file.
        file: PathBuf,
        /// Offset of the first byte that cannot be trusted.
        offset: u64,
        /// A description of the damage.
        what: String,
    },
    /// The last write to a single node's log was completed but can no longer be read. It may have
    /// been acknowledged, and there is no other copy.
    ///
    /// Remedy: Check the disk. Then restore the directory from a backup, or run
    /// `accede cluster recover` to accept the loss of that write.
    #[error(
        "{} is damaged at byte {offset}, in a write that was completed and may have been \
         acknowledged. Check the disk, then either restore the directory from a backup or \
         accept the loss of that write with `accede cluster recover`",
        file.display()
    )]
    DamagedEnd {
        /// The segment file.
        file: PathBuf,
        /// Offset of the first byte that cannot be trusted.
        offset: u64,
    },
    /// A required file or range of log entries is missing from the data directory, because files
    /// were deleted or not copied.
    ///
    /// Remedy: Restore the whole directory from a backup.
    #[error(
        "{} is missing {what}: files were deleted or not copied; restore the whole directory \
         from a backup",
        dir.display()
    )]
    Missing {
        /// The data directory.
        dir: PathBuf,
        /// What is missing.
        what: String,
    },
    /// The newest snapshot is damaged, and the state cannot be rebuilt from an older snapshot or
    /// from the log alone.
    ///
    /// Remedy: Restore the directory from a backup.
    #[error(
        "snapshot {} is damaged: {what}. The log does not reach back to a usable older \
         snapshot; restore the directory from a backup",
        file.display()
    )]
    DamagedSnapshot {
        /// The newest snapshot file.
        file: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// The state machine could not decode the contents of a snapshot.
    ///
    /// Remedy: If a newer version wrote the snapshot, start that version again.
    #[error(
        "snapshot {} cannot be restored: {reason}. If a newer version wrote it, start that version again",
        file.display()
    )]
    Restore {
        /// The snapshot file.
        file: PathBuf,
        /// The state machine's error message.
        reason: String,
    },
    /// The file system does not have enough free space for the next log segment.
    ///
    /// Remedy: Free some space and restart. The message says how many bytes are needed.
    #[error(
        "no space left on the file system of {}: {available} bytes are free, {needed} are \
         needed; free some space and restart",
        dir.display()
    )]
    DiskFull {
        /// The data directory.
        dir: PathBuf,
        /// Size of the next segment, in bytes.
        needed: u64,
        /// Free space, in bytes.
        available: u64,
    },
    /// The data directory cannot be used for this member or this operation. For example, it belongs
    /// to another member, or a restore found a log in it.
    ///
    /// Remedy: Follow the instructions in the message: usually, correct the `name` or `members`
    /// setting, or use an empty directory.
    #[error("cannot use the data directory {}: {what}", dir.display())]
    Unfit {
        /// The data directory.
        dir: PathBuf,
        /// The cause and the remedy.
        what: String,
    },
    /// The database that `store` names cannot hold the log, or cannot be used for this operation.
    /// For example, a server setting is unsafe, a right is missing, or a newer version wrote it.
    ///
    /// Remedy: Follow the instructions in the message.
    #[error("cannot use the store {store}: {what}")]
    Store {
        /// The database, without its password.
        store: String,
        /// The cause and the remedy.
        what: String,
    },
    /// The log's configuration is invalid, for example because a value is out of range.
    ///
    /// Remedy: Correct the setting that the message names, and restart.
    #[error("log configuration: {what}")]
    Config {
        /// The invalid value and its allowed range.
        what: String,
    },
    /// A file operation or another operating system call failed.
    ///
    /// Remedy: Fix the operating system error in the message, such as missing permissions on the
    /// path, and restart.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// The path that it failed on.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The Raft replication core failed to start.
    ///
    /// Remedy: Fix the cause given in the message, and restart.
    #[error("the replication core of {} did not start: {reason}", dir.display())]
    Replication {
        /// The data directory.
        dir: PathBuf,
        /// The underlying error message.
        reason: String,
    },
}

impl OpenError {
    pub(crate) fn unfit(dir: &Path, what: impl Into<String>) -> Self {
        Self::Unfit {
            dir: dir.to_path_buf(),
            what: what.into(),
        }
    }

    /// Wraps an I/O error with the action and the path it happened on.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self::Io {
            action,
            path,
            source,
        }
    }
}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This replica is not the leader. The entry was not appended; propose it to the leader.
    #[error("this replica is not the leader{}", hint(leader.as_ref()))]
    NotLeader {
        /// The leader's node id, if one is known.
        leader: Option<u64>,
    },
    /// The entry may or may not have been committed. Retry with the same request id.
    #[error("the outcome is unknown: {reason}; retry with the same request id")]
    Unknown {
        /// What interrupted it.
        reason: String,
    },
    /// The log has stopped. The entry was not appended.
    #[error("the log has stopped: {reason}")]
    Stopped {
        /// Why it stopped.
        reason: String,
    },
    /// The entry exceeds the size limit. It was not appended, and retrying does not help.
    #[error("the entry is {bytes} bytes, but at most {limit} are allowed")]
    TooLarge {
        /// Size of the entry.
        bytes: usize,
        /// Largest size allowed.
        limit: usize,
    },
    /// Too many entries are in flight. The entry was not appended; retry later.
    #[error("too many entries are in flight ({entries}); retry later")]
    Overloaded {
        /// Entries in flight.
        entries: usize,
    },
}

fn hint(leader: Option<&u64>) -> String {
    leader.map_or_else(String::new, |id| format!("; the leader is node {id}"))
}

/// A fatal failure, after which the log accepts no more entries.
///
/// The process must exit. A failed fsync is never retried, because the kernel may have dropped the
/// pages that it could not write.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogFailure {
    /// The disk is full. Nothing that was in flight has been acknowledged.
    DiskFull {
        /// The data directory.
        dir: PathBuf,
        /// Free space at the time of the failure, in bytes.
        available: u64,
    },
    /// A read, write or fsync failed. Nothing that was in flight has been acknowledged.
    Io {
        /// The data directory.
        dir: PathBuf,
        /// The failed operation and the operating system's error.
        what: String,
    },
    /// This node is no longer a member of its cluster.
    NotAMember {
        /// The cause and the remedy.
        what: String,
    },
    /// The replication core or the state machine stopped unexpectedly. This is a bug.
    Core {
        /// The underlying error message.
        what: String,
    },
}

impl LogFailure {
    /// Classifies an I/O error. A full disk gets its own variant, because the operator can fix it.
    pub(crate) fn of_io(fs: &dyn Fs, dir: PathBuf, action: &str, error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                let available = fs.available_bytes(&dir).unwrap_or(0);
                Self::DiskFull { dir, available }
            }
            _ => Self::Io {
                dir,
                what: format!("{action}: {error}"),
            },
        }
    }
}

impl fmt::Display for LogFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskFull { dir, available } => write!(
                f,
                "no space left on the file system of {} ({available} bytes free): nothing in \
                 flight was acknowledged; free some space and restart",
                dir.display()
            ),
            Self::Io { dir, what } => write!(
                f,
                "the log in {} failed: {what}. Nothing in flight was acknowledged; check the \
                 disk and restart",
                dir.display()
            ),
            Self::NotAMember { what } => f.write_str(what),
            Self::Core { what } => write!(f, "the replication core stopped: {what}"),
        }
    }
}

impl std::error::Error for LogFailure {}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each error message includes the affected path and the remedy.
    #[test]
    fn open_errors_name_the_path_and_the_remedy() {
        let file = PathBuf::from("/data/log-1.seg");
        let dir = PathBuf::from("/data");
        let id = ClusterId(1);
        let what = "it is torn".to_owned();
        let source = io::Error::other("no");
        let cases = [
            (
                OpenError::AnotherDaemon { dir: dir.clone() },
                "stop that daemon",
            ),
            (
                OpenError::OtherCluster {
                    file: file.clone(),
                    expected: id,
                    found: id,
                },
                "point it at the right data directory",
            ),
            (
                OpenError::NewerVersion {
                    file: file.clone(),
                    found: 2,
                    supported: 1,
                },
                "start the newer version that wrote",
            ),
            (
                OpenError::DamagedMiddle {
                    file: file.clone(),
                    offset: 7,
                    what: what.clone(),
                },
                "at byte 7: it is torn",
            ),
            (
                OpenError::Missing {
                    dir: dir.clone(),
                    what: what.clone(),
                },
                "restore the whole",
            ),
            (
                OpenError::DamagedSnapshot {
                    file: file.clone(),
                    what: what.clone(),
                },
                "restore the directory from a backup",
            ),
            (
                OpenError::Restore {
                    file: file.clone(),
                    reason: what.clone(),
                },
                "start that version again",
            ),
            (
                OpenError::DiskFull {
                    dir: dir.clone(),
                    needed: 5,
                    available: 3,
                },
                "3 bytes are free, 5 are needed; free some space",
            ),
            (
                OpenError::Io {
                    action: "read",
                    path: file,
                    source,
                },
                "cannot read",
            ),
            (
                OpenError::Replication {
                    dir,
                    reason: what.clone(),
                },
                "did not start",
            ),
        ];
        for (error, expected) in cases {
            let text = error.to_string();
            assert!(text.contains("/data") && text.contains(expected), "{text}");
        }
        assert!(
            OpenError::Config { what }
                .to_string()
                .contains("configuration")
        );
    }

    #[test]
    fn propose_errors_say_whether_to_retry() {
        let cases = [
            (
                ProposeError::NotLeader { leader: Some(3) },
                "not the leader; the leader is node 3",
            ),
            (ProposeError::NotLeader { leader: None }, "not the leader"),
            (
                ProposeError::Unknown {
                    reason: "x".to_owned(),
                },
                "retry with the same request id",
            ),
            (
                ProposeError::Stopped {
                    reason: "x".to_owned(),
                },
                "stopped: x",
            ),
            (
                ProposeError::TooLarge { bytes: 9, limit: 8 },
                "9 bytes, but at most 8",
            ),
            (ProposeError::Overloaded { entries: 4 }, "retry later"),
        ];
        for (error, expected) in cases {
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
