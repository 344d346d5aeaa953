//! The log's in-memory state: the locations of written entries and a cache of the newest ones.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::locations::{EntryLocations, Extent, WrittenEntry};
use super::{LogEntry, Mark, Vote};
use crate::config::ClusterId;
use crate::fs::FsFile;

/// The log's in-memory index and cache. Invariant: of the entries that are neither purged nor
/// truncated, `locations` holds a prefix, `cache` holds a suffix, and each is in at least one of
/// them.
#[derive(Debug)]
pub(crate) struct Memory {
    cluster: ClusterId,
    live: Range<u64>,
    locations: EntryLocations,
    cache: VecDeque<LogEntry>,
    cached_bytes: usize,
    cache_limit: usize,
    files: BTreeMap<u64, Arc<dyn FsFile>>,
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<Mark>,
    pub(crate) purged: Option<Mark>,
}

/// A prepared read, which accesses the segment files without holding the lock on [`Memory`].
#[derive(Debug)]
pub(crate) struct Fetch {
    cluster: ClusterId,
    from_files: Vec<(Extent, Arc<dyn FsFile>)>,
    from_cache: Vec<LogEntry>,
}

/// Returns an entry's size in the cache. For small entries, the struct outweighs the payload.
fn cached_size(entry: &LogEntry) -> usize {
    size_of::<LogEntry>() + entry.payload.len()
}

impl Memory {
    pub(crate) fn new(cluster: ClusterId, cache_limit: usize) -> Self {
        Self {
            cluster,
            live: 0..0,
            locations: EntryLocations::default(),
            cache: VecDeque::new(),
            cached_bytes: 0,
            cache_limit,
            files: BTreeMap::new(),
            vote: None,
            committed: None,
            purged: None,
        }
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Index of the oldest entry that has not been purged, if there is any.
    pub(crate) fn first(&self) -> Option<u64> {
        self.live.clone().next()
    }

    /// The position of the last entry or, if the log is empty, of the last purged entry.
    pub(crate) fn last(&self) -> Option<Mark> {
        let cached = self.cache.back().map(|entry| entry.term);
        match cached.or(self.locations.last().map(|extent| extent.term)) {
            Some(term) => Some(Mark {
                term,
                index: self.live.end - 1,
            }),
            None => self.purged,
        }
    }

    fn first_cached(&self) -> u64 {
        self.live.end - self.cache.len() as u64
    }

    fn first_unwritten(&self) -> u64 {
        let last = self.locations.last();
        last.map_or(self.live.start, |extent| extent.indexes.end)
    }

    /// Appends an entry after the last one. An empty log accepts any index, because it may continue
    /// from a snapshot.
    pub(crate) fn append(&mut self, entry: LogEntry) -> Result<(), String> {
        if self.live.is_empty() {
            self.live.start = entry.index;
        } else if entry.index != self.live.end {
            return Err(format!(
                "entry {} follows entry {}",
                entry.index,
                self.live.end - 1
            ));
        }
        self.live.end = entry.index + 1;
        self.cached_bytes += cached_size(&entry);
        self.cache.push_back(entry);
        Ok(())
    }

    /// Discards the entries after index `after`, or all entries if it is `None`.
    pub(crate) fn truncate(&mut self, after: Option<u64>) {
        let end = after.map_or(0, |index| index.saturating_add(1));
        self.live.end = end.clamp(self.live.start, self.live.end);
        while let Some(entry) = self.cache.back().filter(|entry| entry.index >= end) {
            self.cached_bytes -= cached_size(entry);
            self.cache.pop_back();
        }
        self.locations.keep(self.live.clone());
    }

    /// Discards the entries up to and including `upto`.
    pub(crate) fn purge(&mut self, upto: Mark) {
        if self.purged.is_some_and(|purged| purged >= upto) {
            return;
        }
        self.purged = Some(upto);
        self.live.start = (upto.index + 1).clamp(self.live.start, self.live.end);
        while self.first_cached() < self.live.start {
            self.drop_oldest_cached();
        }
        self.locations.keep(self.live.clone());
    }

    fn drop_oldest_cached(&mut self) {
        if let Some(entry) = self.cache.pop_front() {
            self.cached_bytes -= cached_size(&entry);
        }
    }

    /// Records where entries were written, and trims the cache. Entries that were truncated or
    /// purged meanwhile are skipped.
    pub(crate) fn written(&mut self, generation: u64, entries: &[WrittenEntry]) {
        for entry in entries {
            let next = self.cached(self.first_unwritten()..self.live.end).next();
            if next.is_some_and(|next| (next.term, next.index) == (entry.term, entry.index)) {
                self.locations.push(generation, entry);
            }
        }
        while self.cached_bytes > self.cache_limit && self.first_cached() < self.first_unwritten() {
            self.drop_oldest_cached();
        }
    }

    pub(crate) fn add_file(&mut self, generation: u64, file: Arc<dyn FsFile>) {
        self.files.insert(generation, file);
    }

    pub(crate) fn remove_file(&mut self, generation: u64) {
        self.files.remove(&generation);
    }

    /// The entries of `range` that are in the cache.
    fn cached(&self, range: Range<u64>) -> impl Iterator<Item = &LogEntry> {
        let first = self.first_cached();
        let at = |index: u64| (index.clamp(first, self.live.end) - first) as usize;
        self.cache
            .range(at(range.start.min(range.end))..at(range.end))
    }

    /// The entries of `range` that are only in the segments.
    fn uncached(&self, range: Range<u64>) -> impl Iterator<Item = Extent> {
        self.locations
            .within(range.start..range.end.min(self.first_cached()))
    }

    /// Shortens an index range to about `limit` bytes of entries. The result has at least one
    /// entry, and may exceed the limit to finish a run of entries that are read from disk together.
    pub(crate) fn limited(&self, range: Range<u64>, limit: usize) -> Range<u64> {
        let in_files = self.uncached(range.clone());
        let in_files = in_files.map(|extent| (extent.indexes.end, extent.offsets.len()));
        let in_cache = self.cached(range.clone());
        let in_cache = in_cache.map(|entry| (entry.index + 1, entry.payload.len()));
        let mut sum = 0;
        let full = in_files.chain(in_cache).find(|(_, bytes)| {
            sum += bytes;
            sum >= limit
        });
        range.start..full.map_or(range.end, |(end, _)| end)
    }

    /// Prepares a read of those entries in `range` that are still in the log.
    pub(crate) fn fetch(&self, range: Range<u64>) -> io::Result<Fetch> {
        let with_file = |extent: Extent| match self.files.get(&extent.generation) {
            Some(file) => Ok((extent, Arc::clone(file))),
            None => Err(io::Error::other(format!(
                "the segment of entry {} is missing",
                extent.indexes.start
            ))),
        };
        let from_files = self.uncached(range.clone()).map(with_file);
        Ok(Fetch {
            cluster: self.cluster,
            from_files: from_files.collect::<io::Result<_>>()?,
            from_cache: self.cached(range).cloned().collect(),
        })
    }

    /// Returns the sizes of the location index (in runs of entries) and of the cache (in entries).
    #[cfg(test)]
    pub(super) fn kept(&self) -> (usize, usize) {
        (self.locations.len(), self.cache.len())
    }
}

impl Fetch {
    /// Reads what was not in memory and returns all entries in order.
    pub(crate) fn read(self) -> io::Result<Vec<LogEntry>> {
        if self.from_files.is_empty() {
            return Ok(self.from_cache);
        }
        let mut entries = Vec::new();
        for (extent, file) in &self.from_files {
            entries.extend(extent.read(file.as_ref(), self.cluster)?);
        }
        entries.extend(self.from_cache);
        Ok(entries)
    }
}
