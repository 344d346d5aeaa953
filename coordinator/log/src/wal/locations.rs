//! Locates written entries in the segments and reads them back.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;

use super::LogEntry;
use super::format::{self, Parsed, Salt};
use crate::config::ClusterId;
use crate::fs::{FsFile, read_exact_at};

/// Maximum size of an extent (a run of consecutive entries whose location is tracked as a unit), in
/// bytes. Reading one entry reads its whole extent. A single larger entry gets an extent of its
/// own.
const EXTENT_BYTES: u32 = 32 * 1024;

/// An entry that has just been written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenEntry {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) offset: u32,
    /// Size of the whole record, in bytes.
    pub(crate) bytes: u32,
}

/// Consecutive entries of one term in one segment. Other records may lie between them, including
/// entries that have since been truncated or purged.
#[derive(Clone, Debug)]
pub(super) struct Extent {
    pub(super) indexes: Range<u64>,
    pub(super) term: u64,
    pub(super) generation: u64,
    pub(super) offsets: Range<u32>,
}

/// The disk locations of the log's entries. They are tracked per run of consecutive entries
/// (extent), because a log has millions of small entries and old ones are rarely read.
#[derive(Debug, Default)]
pub(super) struct EntryLocations {
    /// The runs of entries, in index order. Each has at least one entry.
    extents: VecDeque<Extent>,
}

impl EntryLocations {
    pub(super) fn last(&self) -> Option<&Extent> {
        self.extents.back()
    }

    /// Records the location of the next entry.
    pub(super) fn push(&mut self, generation: u64, entry: &WrittenEntry) {
        let end = entry.offset + entry.bytes;
        match self.extents.back_mut() {
            Some(last)
                if (last.generation, last.term) == (generation, entry.term)
                    && end - last.offsets.start <= EXTENT_BYTES =>
            {
                last.indexes.end = entry.index + 1;
                last.offsets.end = end;
            }
            _ => self.extents.push_back(Extent {
                indexes: entry.index..entry.index + 1,
                term: entry.term,
                generation,
                offsets: entry.offset..end,
            }),
        }
    }

    /// Forgets all entries outside `live`.
    pub(super) fn keep(&mut self, live: Range<u64>) {
        self.extents = self.within(live).collect();
    }

    /// Returns the runs of entries that overlap the index range `range`, clamped to that range.
    pub(super) fn within(&self, range: Range<u64>) -> impl Iterator<Item = Extent> {
        let before = |extent: &Extent| extent.indexes.end <= range.start;
        let from = self.extents.partition_point(before);
        self.extents.range(from..).map_while(move |extent| {
            let Range { start, end } = extent.indexes;
            let indexes = start.max(range.start)..end.min(range.end);
            (!indexes.is_empty()).then(|| Extent {
                indexes,
                ..extent.clone()
            })
        })
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.extents.len()
    }
}

impl Extent {
    /// Reads this run of entries from its segment file.
    pub(super) fn read(&self, file: &dyn FsFile, cluster: ClusterId) -> io::Result<Vec<LogEntry>> {
        let start = self.offsets.start as usize;
        let mut bytes = vec![0; self.offsets.len()];
        read_exact_at(file, &mut bytes, start as u64)?;
        let salt = Salt::new(cluster, self.generation);
        let (mut entries, mut offset) = (Vec::new(), start);
        while offset < start + bytes.len() {
            let found = match format::parse_slice(&bytes[offset - start..], offset, salt) {
                Parsed::Record(found) => found,
                Parsed::Newer(_) => return Err(self.damaged(offset, "a newer version wrote it")),
                Parsed::Bad(what) => return Err(self.damaged(offset, what)),
            };
            let record = found.record;
            if record.kind.is_entry() && self.indexes.contains(&record.index) {
                // A repeated index replaces the earlier entry with that index and all entries after
                // it.
                entries.truncate((record.index - self.indexes.start) as usize);
                entries.push(LogEntry::from(record));
            }
            offset = found.next;
        }
        let expected = self.indexes.clone().map(|index| (self.term, index));
        if expected.eq(entries.iter().map(|entry| (entry.term, entry.index))) {
            Ok(entries)
        } else {
            Err(self.damaged(start, "found different records than expected"))
        }
    }

    fn damaged(&self, offset: usize, what: &str) -> io::Error {
        io::Error::other(format!(
            "entries {} to {} in segment {}, at byte {offset}: {what}",
            self.indexes.start,
            self.indexes.end - 1,
            self.generation
        ))
    }
}
