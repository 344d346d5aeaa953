//! Writes and reads versioned, checksummed snapshot files, renaming each into place and keeping the
//! newest two.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use parking_lot::Mutex;

use crate::config::{ClusterId, SNAPSHOTS_KEPT};
use crate::fs::{self, Fs};
use crate::stats::Counters;
use crate::wal::Mark;
use crate::wal::format::{NUMBER_LIMIT, VERSION, u32_at, u64_at};

const MAGIC: &[u8; 8] = b"ACCDSNP\n";
const HEADER: usize = 96;
/// The position in the file name of a snapshot that covers no entries.
const NO_ENTRY: Mark = Mark { term: 0, index: 0 };

/// A snapshot's metadata: its last entry and the membership at that point.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub(crate) struct Coverage {
    /// The last entry that the snapshot includes.
    pub(crate) last: Option<Mark>,
    /// The entry that set the membership.
    pub(crate) membership_entry: Option<Mark>,
    /// The encoded membership.
    pub(crate) members: Vec<u8>,
}

/// Why a snapshot file cannot be used.
#[derive(Debug)]
pub(crate) enum Unusable {
    Newer(u32),
    OtherCluster(ClusterId),
    Damaged(String),
    Io(io::Error),
}

impl Unusable {
    pub(crate) fn into_io(self) -> io::Error {
        match self {
            Self::Newer(version) => io::Error::other(format!("snapshot of version {version}")),
            Self::OtherCluster(id) => io::Error::other(format!("snapshot of cluster {id}")),
            Self::Damaged(what) => io::Error::other(what),
            Self::Io(e) => e,
        }
    }
}

/// A snapshot on disk.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) path: PathBuf,
    pub(crate) cluster: ClusterId,
}

/// The snapshots of a data directory.
#[derive(Debug)]
pub(crate) struct Snapshots {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) dir: PathBuf,
    pub(crate) cluster: ClusterId,
    pub(crate) counters: Arc<Counters>,
    /// The newest snapshot and its metadata.
    latest: Mutex<Option<(Coverage, SnapshotFile)>>,
    /// Ensures that only one snapshot is written at a time.
    writing: Mutex<()>,
}

/// Parses the position of a snapshot's last entry from its file name.
pub(crate) fn mark_of(name: &str) -> Option<Mark> {
    let (index, term) = name
        .strip_prefix("snapshot-")?
        .strip_suffix(".snap")?
        .split_once('-')?;
    let number = |digits: &str| u64::from_str_radix(digits, 16).ok();
    Some(Mark {
        index: number(index)?,
        term: number(term)?,
    })
}

fn name_of(mark: Mark) -> String {
    format!("snapshot-{:016x}-{:016x}.snap", mark.index, mark.term)
}

impl Snapshots {
    pub(crate) fn new(
        fs: Arc<dyn Fs>,
        dir: PathBuf,
        cluster: ClusterId,
        counters: Arc<Counters>,
    ) -> Self {
        Self {
            fs,
            dir,
            cluster,
            counters,
            latest: Mutex::default(),
            writing: Mutex::default(),
        }
    }

    /// Lists the snapshot files with their last entries, newest first.
    pub(crate) fn list(&self) -> io::Result<Vec<(Mark, SnapshotFile)>> {
        let names = self.fs.list(&self.dir)?;
        let mut found: Vec<_> = names
            .iter()
            .filter_map(|name| Some((mark_of(name)?, self.file(name))))
            .collect();
        found.sort_by_key(|(mark, _)| std::cmp::Reverse((mark.index, mark.term)));
        Ok(found)
    }

    fn file(&self, name: &str) -> SnapshotFile {
        let (fs, path) = (Arc::clone(&self.fs), self.dir.join(name));
        SnapshotFile {
            fs,
            path,
            cluster: self.cluster,
        }
    }

    /// Returns the newest snapshot and its metadata.
    pub(crate) fn latest(&self) -> Option<(Coverage, SnapshotFile)> {
        self.latest.lock().clone()
    }

    /// Records a snapshot as the newest, unless a newer one exists. A local snapshot may finish
    /// after a newer one from the leader was installed.
    pub(crate) fn set_latest(&self, coverage: Coverage, file: SnapshotFile, bytes: u64) {
        let mut latest = self.latest.lock();
        if latest
            .as_ref()
            .is_some_and(|(newest, _)| newest.last > coverage.last)
        {
            return;
        }
        let index = coverage.last.map_or(0, |mark| mark.index);
        self.counters.snapshot_index.store(index, Release);
        self.counters.snapshot_bytes.store(bytes, Relaxed);
        *latest = Some((coverage, file));
    }

    /// Returns the last entry of the oldest retained snapshot, or `None` while there are fewer than
    /// `SNAPSHOTS_KEPT` snapshots. The log must not be purged beyond that entry.
    pub(crate) fn log_needed_from(&self) -> io::Result<Option<Mark>> {
        let kept = self.list()?;
        Ok(kept.get(SNAPSHOTS_KEPT - 1).map(|(mark, _)| *mark))
    }

    /// Writes a snapshot durably, and deletes the snapshots that are no longer retained. Blocks.
    pub(crate) fn write(&self, coverage: &Coverage, content: &[u8]) -> io::Result<SnapshotFile> {
        let _one_at_a_time = self.writing.lock();
        let name = name_of(coverage.last.unwrap_or(NO_ENTRY));
        let header = encode_header(self.cluster, coverage, content);
        fs::write_file(self.fs.as_ref(), &self.dir, &name, &[&header, content])?;
        self.counters.background_fsyncs.fetch_add(2, Relaxed);
        self.counters.snapshots.fetch_add(1, Relaxed);
        let file = self.file(&name);
        self.set_latest(
            coverage.clone(),
            file.clone(),
            (header.len() + content.len()) as u64,
        );
        for (_, old) in self.list()?.into_iter().skip(SNAPSHOTS_KEPT) {
            if let Err(error) = self.fs.remove(&old.path) {
                tracing::warn!(file = %old.path.display(), %error, "cannot delete an old snapshot");
            }
        }
        Ok(file)
    }
}

impl SnapshotFile {
    /// Reads and validates the whole file. Blocks.
    pub(crate) fn read(&self) -> Result<(Coverage, Vec<u8>), Unusable> {
        let bytes = self.bytes().map_err(Unusable::Io)?;
        let (coverage, content) = decode(self.cluster, bytes)?;
        // The file names determine how much of the log is retained, so the name must match the
        // header.
        let name = self.path.file_name().and_then(|name| name.to_str());
        if name != Some(&name_of(coverage.last.unwrap_or(NO_ENTRY))) {
            return Err(Unusable::Damaged(
                "the file was renamed: its header specifies a different last entry".to_owned(),
            ));
        }
        Ok((coverage, content))
    }

    /// Reads the file without validating it. Blocks.
    pub(crate) fn bytes(&self) -> io::Result<Vec<u8>> {
        fs::read_file(self.fs.as_ref(), &self.path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

pub(crate) fn encode_header(cluster: ClusterId, coverage: &Coverage, content: &[u8]) -> Vec<u8> {
    let mut header = Vec::with_capacity(HEADER + coverage.members.len());
    header.extend_from_slice(MAGIC);
    header.extend_from_slice(&u32::from(VERSION).to_le_bytes());
    header.extend_from_slice(&[0; 4]);
    header.extend_from_slice(&cluster.0.to_le_bytes());
    for mark in [coverage.last, coverage.membership_entry] {
        let is_present = u64::from(mark.is_some());
        let Mark { term, index } = mark.unwrap_or(Mark { term: 0, index: 0 });
        for number in [is_present, term, index] {
            header.extend_from_slice(&number.to_le_bytes());
        }
    }
    header.extend_from_slice(&(content.len() as u64).to_le_bytes());
    header.extend_from_slice(&crc32fast::hash(content).to_le_bytes());
    header.extend_from_slice(&(coverage.members.len() as u32).to_le_bytes());
    header.extend_from_slice(&coverage.members);
    let crc = crc32fast::hash(&header);
    header[12..16].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Returns the cluster id in a snapshot's header, without validating anything.
pub(crate) fn cluster_of(bytes: &[u8]) -> ClusterId {
    let id = bytes.get(16..).and_then(<[u8]>::first_chunk);
    ClusterId(id.map_or(0, |id| u128::from_le_bytes(*id)))
}

/// Validates a snapshot file, and splits it into metadata and content.
pub(crate) fn decode(
    cluster: ClusterId,
    mut bytes: Vec<u8>,
) -> Result<(Coverage, Vec<u8>), Unusable> {
    let damaged = |what: &str| Unusable::Damaged(what.to_owned());
    if bytes.len() < HEADER || &bytes[..8] != MAGIC {
        return Err(damaged("this is not a snapshot"));
    }
    let version = u32_at(&bytes, 8);
    if version > u32::from(VERSION) {
        return Err(Unusable::Newer(version));
    }
    let members = u32_at(&bytes, 92) as usize;
    let Some(header) = bytes.get(..HEADER + members) else {
        return Err(damaged("the file's header is truncated"));
    };
    let mut unsigned = header.to_vec();
    unsigned[12..16].fill(0);
    if crc32fast::hash(&unsigned) != u32_at(header, 12) {
        return Err(damaged("the header checksum does not match"));
    }
    let found = cluster_of(header);
    if found != cluster {
        return Err(Unusable::OtherCluster(found));
    }
    let mark = |at: usize| {
        let mark = Mark {
            term: u64_at(header, at + 8),
            index: u64_at(header, at + 16),
        };
        (u64_at(header, at) == 1).then_some(mark)
    };
    let coverage = Coverage {
        last: mark(32),
        membership_entry: mark(56),
        members: header[HEADER..].to_vec(),
    };
    let marks = [coverage.last, coverage.membership_entry]
        .into_iter()
        .flatten();
    if marks
        .into_iter()
        .any(|mark| mark.term.max(mark.index) >= NUMBER_LIMIT)
    {
        return Err(damaged("the term or index is out of range"));
    }
    let (length, crc) = (u64_at(header, 80), u32_at(header, 88));
    let content = bytes.split_off(HEADER + members);
    if content.len() as u64 != length {
        return Err(damaged("the file's length does not match its header"));
    }
    if crc32fast::hash(&content) != crc {
        return Err(damaged("the content checksum does not match"));
    }
    Ok((coverage, content))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimFs;

    #[test]
    fn older_snapshot_finished_later_does_not_become_the_latest() {
        let (fs, dir) = (Arc::new(SimFs::new(1)), PathBuf::from("/data"));
        fs.create_dir_all(&dir).unwrap();
        let snapshots = Snapshots::new(fs, dir, ClusterId(1), Arc::default());
        for (index, content) in [(500, "from the leader"), (100, "built here")] {
            let coverage = Coverage {
                last: Some(Mark { term: 1, index }),
                ..Coverage::default()
            };
            snapshots.write(&coverage, content.as_bytes()).unwrap();
        }
        let (_, latest) = snapshots.latest().unwrap();
        assert_eq!(latest.read().unwrap().1, b"from the leader");
    }
}
