//! The `SYNCED` file, which records how far the log was fsynced.
//!
//! Recovery needs it to distinguish a damaged last write from a torn one. It is written after each
//! fsync of the log and before the acknowledgment, usually without an fsync of its own. It is
//! therefore never ahead of the log, survives a process crash, and may lag after a power failure.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::Vote;
use super::format::{u32_at, u64_at};
use crate::error::OpenError;
use crate::fs::{self, Fs, FsFile, Mode};

pub(super) const NAME: &str = "SYNCED";
const MAGIC: &[u8; 8] = b"ACCDSYN\n";
const VERSION: u32 = 1;
const BYTES: usize = 48;
const HAS_VOTE: u32 = 1;
const IS_TRUNCATED: u32 = 2;

/// The contents of the `SYNCED` file, which records how far the log was fsynced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Synced {
    /// The end of the fsynced log, as a segment number and an offset.
    pub(super) end: (u64, u32),
    /// A copy of the vote's term and node, so that truncating the log cannot let this node vote
    /// twice.
    pub(super) vote: Option<(u64, u64)>,
    /// Whether the log was truncated at startup and has not caught up with a leader since.
    pub(super) is_truncated: bool,
}

impl Synced {
    pub(super) fn new(end: (u64, u32), vote: Option<Vote>, is_truncated: bool) -> Self {
        let vote = vote.map(|vote| (vote.term, vote.node));
        Self {
            end,
            vote,
            is_truncated,
        }
    }

    fn encode(self) -> [u8; BYTES] {
        let flags =
            self.vote.map_or(0, |_| HAS_VOTE) | if self.is_truncated { IS_TRUNCATED } else { 0 };
        let (term, node) = self.vote.unwrap_or_default();
        let mut bytes = [0; BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.end.0.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.end.1.to_le_bytes());
        bytes[28..32].copy_from_slice(&flags.to_le_bytes());
        bytes[32..40].copy_from_slice(&term.to_le_bytes());
        bytes[40..].copy_from_slice(&node.to_le_bytes());
        let checksum = crc32fast::hash(&bytes);
        bytes[12..16].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the `SYNCED` file. If it is unreadable, assumes the worst: nothing is known to be
    /// fsynced, and the flag for a truncated log is set.
    fn decode(bytes: &[u8]) -> Self {
        let read = |bytes: &[u8]| Self {
            end: (u64_at(bytes, 16), u32_at(bytes, 24)),
            vote: (u32_at(bytes, 28) & HAS_VOTE != 0)
                .then(|| (u64_at(bytes, 32), u64_at(bytes, 40))),
            is_truncated: u32_at(bytes, 28) & IS_TRUNCATED != 0,
        };
        let found = bytes.get(..BYTES).map(read);
        let whole = found.filter(|found| bytes.starts_with(&found.encode()));
        whole.unwrap_or(Self::new((0, 0), None, true))
    }
}

/// An open `SYNCED` file, which records how far the log was fsynced.
#[derive(Clone, Debug)]
pub(crate) struct SyncedFile(Arc<dyn FsFile>);

impl SyncedFile {
    /// Opens the file and returns its contents, or `None` if it had to be created, as in a
    /// directory from an older version.
    pub(super) fn open(fs: &dyn Fs, dir: &Path) -> Result<(Self, Option<Synced>), OpenError> {
        let path = dir.join(NAME);
        let found = match fs::read_file(fs, &path) {
            Ok(bytes) => Some(Synced::decode(&bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Self::create(fs, dir)?;
                None
            }
            Err(error) => return Err(OpenError::io("read", &path)(error)),
        };
        let file = fs.open(&path, Mode::Write);
        Ok((
            Self(file.map_err(OpenError::io("open", &path))?.into()),
            found,
        ))
    }

    /// Creates the file for a log in which nothing is known to be durable.
    pub(super) fn create(fs: &dyn Fs, dir: &Path) -> Result<(), OpenError> {
        fs::write_file(fs, dir, NAME, &[&Synced::default().encode()])
            .map_err(OpenError::io("write", &dir.join(NAME)))
    }

    pub(super) fn write(&self, synced: Synced) -> io::Result<()> {
        fs::write_all_at(self.0.as_ref(), &synced.encode(), 0)
    }

    pub(super) fn write_durably(&self, synced: Synced) -> io::Result<()> {
        self.write(synced)?;
        self.0.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn synced_file_matches_its_golden_file_and_marks_the_log_truncated_if_damaged() {
        let golden = include_bytes!("../../tests/golden/synced-v1/SYNCED");
        let synced = Synced {
            end: (3, 5280),
            vote: Some((7, 9)),
            is_truncated: false,
        };
        assert_eq!((Synced::decode(golden), &synced.encode()), (synced, golden));
        for at in 0..BYTES {
            let mut damaged = *golden;
            damaged[at] ^= 4;
            for bytes in [&damaged, &golden[..at]] {
                assert_eq!(Synced::decode(bytes), Synced::new((0, 0), None, true));
            }
        }
    }
}
