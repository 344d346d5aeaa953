//! The log's single writer, which completes each batch of queued operations with one write and one
//! fsync.
//!
//! It is a plain state machine, driven by a thread or by a test.

use std::any::Any;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use super::format::{self, END_MARK, HEADER_BYTES, Kind, Record, SEAL_BYTES, Salt};
use super::locations::WrittenEntry;
use super::preallocator::{Prepared, SegmentPreallocator};
use super::synced::{Synced, SyncedFile};
use super::{LogEntry, Mark, Op, Shared, Vote};
use crate::clock::Stopwatch;
use crate::config::ClusterId;
use crate::error::LogFailure;
use crate::fs::{FsFile, write_all_at};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};

/// After each write, the buffer is shrunk to at most this many bytes.
const BUFFER_KEPT: usize = 4 * 1024 * 1024;

/// The segment that the writer appends to.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) generation: u64,
    pub(crate) file: Arc<dyn FsFile>,
    /// Offset of the next record.
    pub(crate) offset: u32,
    pub(crate) bytes: u64,
    /// The highest entry index in the segment.
    pub(crate) highest: Option<u64>,
}

/// A full segment that is no longer written to, but is still part of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SealedSegment {
    pub(crate) generation: u64,
    pub(crate) highest: Option<u64>,
}

/// The state that is repeated at the start of every segment, so that older segments can be deleted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Marks {
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<Mark>,
    pub(crate) purged: Option<Mark>,
}

/// The writer's state.
pub(crate) struct Writer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) cluster: ClusterId,
    pub(crate) preallocator: SegmentPreallocator,
    pub(crate) current: ActiveSegment,
    pub(crate) sealed: VecDeque<SealedSegment>,
    pub(crate) marks: Marks,
    synced: SyncedFile,
    /// The term and node of the vote that is durable in the `SYNCED` file.
    synced_vote: Option<(u64, u64)>,
    salt: Salt,
    buffer: Vec<u8>,
    written: Vec<WrittenEntry>,
    /// The directory lock, held until the last write is done.
    _lock: Arc<dyn Any + Send + Sync>,
}

impl Writer {
    pub(crate) fn new(
        shared: Arc<Shared>,
        preallocator: SegmentPreallocator,
        current: ActiveSegment,
        sealed: VecDeque<SealedSegment>,
        marks: Marks,
        synced: SyncedFile,
        lock: Arc<dyn Any + Send + Sync>,
    ) -> Self {
        let cluster = preallocator.factory().cluster;
        let salt = Salt::new(cluster, current.generation);
        let writer = Self {
            shared,
            cluster,
            preallocator,
            current,
            sealed,
            marks,
            synced,
            synced_vote: marks.vote.map(|vote| (vote.term, vote.node)),
            salt,
            buffer: Vec::new(),
            written: Vec::new(),
            _lock: lock,
        };
        writer.count_segments();
        writer
    }

    /// Makes all operations durable and completes them in order. After a failure, nothing more is
    /// written and every operation fails.
    pub(crate) fn drain(&mut self, ops: &mut Vec<Op>) {
        let result = match self.shared.failure.get() {
            Some(failure) => Err(io::Error::other(failure)),
            None => self.write_ops(ops).map_err(|e| self.fail(e)),
        };
        for op in ops.drain(..) {
            let answer = match &result {
                Ok(()) => Ok(()),
                Err(e) => Err(io::Error::new(e.kind(), e.to_string())),
            };
            op.done()(answer);
        }
    }

    fn write_ops(&mut self, ops: &[Op]) -> io::Result<()> {
        let mut purged = false;
        for op in ops {
            match op {
                Op::Append { entries, .. } => {
                    for entry in entries {
                        self.put_entry(entry)?;
                    }
                }
                Op::Vote { vote, .. } => {
                    self.marks.vote = Some(*vote);
                    self.put_vote(*vote)?;
                }
                Op::Truncate { after, .. } => self.put_truncate(*after)?,
                Op::Purge { upto, .. } => {
                    self.marks.purged = Some(*upto);
                    self.put_mark(Kind::Purged, *upto)?;
                    purged = true;
                }
                Op::CaughtUp { .. } => self.clear_truncated()?,
                Op::Close { .. } => self.put_close()?,
            }
        }
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.put_committed()?;
        self.flush()?;
        if purged {
            self.recycle();
        }
        Ok(())
    }

    fn put_entry(&mut self, entry: &LogEntry) -> io::Result<()> {
        let record = Record {
            kind: entry.kind,
            term: entry.term,
            index: entry.index,
            payload: &entry.payload,
        };
        let offset = self.put(record)?;
        self.current.highest = self.current.highest.max(Some(entry.index));
        self.written.push(WrittenEntry {
            index: entry.index,
            term: entry.term,
            offset,
            bytes: format::record_bytes(entry.payload.len()) as u32,
        });
        Ok(())
    }

    fn put_vote(&mut self, vote: Vote) -> io::Result<()> {
        let payload = [u8::from(vote.committed)];
        let record = Record {
            kind: Kind::Vote,
            term: vote.term,
            index: vote.node,
            payload: &payload,
        };
        self.put(record).map(drop)
    }

    fn put_truncate(&mut self, after: Option<Mark>) -> io::Result<()> {
        let keeps = [u8::from(after.is_some())];
        let after = after.unwrap_or(Mark { term: 0, index: 0 });
        let record = Record {
            kind: Kind::Truncate,
            term: after.term,
            index: after.index,
            payload: &keeps,
        };
        self.put(record).map(drop)
    }

    fn put_mark(&mut self, kind: Kind, mark: Mark) -> io::Result<()> {
        self.put(Record {
            kind,
            term: mark.term,
            index: mark.index,
            payload: &[],
        })
        .map(drop)
    }

    /// Adds the commit position to the pending write if it has advanced. A new commit position
    /// alone never causes a write.
    fn put_committed(&mut self) -> io::Result<()> {
        let committed = self.shared.memory.lock().committed;
        match committed {
            Some(mark) if committed > self.marks.committed => {
                self.marks.committed = Some(mark);
                self.put_mark(Kind::Committed, mark)
            }
            _ => Ok(()),
        }
    }

    /// Puts the commit position in a separate write at shutdown. Finding that write at startup
    /// proves that all earlier writes were fsynced.
    fn put_close(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.flush()?;
        }
        let committed = self.shared.memory.lock().committed;
        if let Some(mark) = committed.max(self.marks.committed) {
            self.marks.committed = Some(mark);
            self.put_mark(Kind::Committed, mark)?;
        }
        Ok(())
    }

    fn clear_truncated(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.flush()?;
        }
        self.shared.is_truncated.store(false, Relaxed);
        self.synced.write_durably(self.on_disk())
    }

    fn on_disk(&self) -> Synced {
        let end = (self.current.generation, self.current.offset);
        Synced::new(end, self.marks.vote, self.shared.is_truncated.load(Relaxed))
    }

    /// Adds a record to the buffer, rolling over to the next segment if the current one is full.
    fn put(&mut self, record: Record<'_>) -> io::Result<u32> {
        let needed = format::record_bytes(record.payload.len()) + SEAL_BYTES;
        let mut rolls = 0;
        while !self.fits(needed) {
            // Segments created under an older configuration may be too small for this entry. There
            // are at most two of them: the current segment and the preallocated one.
            if rolls > 2 {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    format!("a record of {needed} bytes does not fit into a segment"),
                ));
            }
            self.roll()?;
            rolls += 1;
        }
        Ok(format::put_record(
            &mut self.buffer,
            self.current.offset,
            self.salt,
            record,
        ))
    }

    fn fits(&self, needed: usize) -> bool {
        let used = u64::from(self.current.offset) + self.buffer.len() as u64;
        used + needed as u64 <= self.current.bytes
    }

    /// Ends the current segment with a seal record and switches to the next segment, which must not
    /// get a record before the seal is durable.
    fn roll(&mut self) -> io::Result<()> {
        let seal = Record {
            kind: Kind::Seal,
            term: 0,
            index: 0,
            payload: &[],
        };
        format::put_record(&mut self.buffer, self.current.offset, self.salt, seal);
        let next = self.preallocator.take(self.current.generation + 1)?;
        self.flush()?;
        self.switch_to(next);
        let Marks {
            vote,
            committed,
            purged,
        } = self.marks;
        if let Some(vote) = vote {
            self.put_vote(vote)?;
        }
        if let Some(mark) = committed {
            self.put_mark(Kind::Committed, mark)?;
        }
        if let Some(mark) = purged {
            self.put_mark(Kind::Purged, mark)?;
        }
        Ok(())
    }

    fn switch_to(&mut self, next: Prepared) {
        let Prepared {
            generation,
            file,
            bytes,
        } = next;
        self.preallocator.request(generation + 1);
        self.shared
            .memory
            .lock()
            .add_file(generation, Arc::clone(&file));
        self.sealed.push_back(SealedSegment {
            generation: self.current.generation,
            highest: self.current.highest,
        });
        self.current = ActiveSegment {
            generation,
            file,
            offset: HEADER_BYTES as u32,
            bytes,
            highest: None,
        };
        self.salt = Salt::new(self.cluster, generation);
        self.count_segments();
    }

    /// Writes the buffer with one write and one fsync, then records the new end in the `SYNCED`
    /// file.
    fn flush(&mut self) -> io::Result<()> {
        let (watch, bytes) = (Stopwatch::start(), self.buffer.len());
        *self.shared.counters.flushing.lock() = Some(watch);
        // Append the zeros that mark the end of the log. They always fit, except after the seal
        // record that ends a segment.
        if self.fits(END_MARK.len()) {
            self.buffer.extend_from_slice(&END_MARK);
        }
        write_all_at(
            self.current.file.as_ref(),
            &self.buffer,
            u64::from(self.current.offset),
        )?;
        #[cfg(not(feature = "planted-bugs"))]
        self.current.file.sync_data()?;
        #[cfg(feature = "planted-bugs")]
        if !planted::is(Bug::AcknowledgedBeforeForced) {
            self.current.file.sync_data()?;
        }
        let counters = &self.shared.counters;
        counters.flushed(bytes, watch.elapsed());
        counters
            .entries
            .fetch_add(self.written.len() as u64, Relaxed);
        if let Some(last) = self.written.last() {
            counters.durable_index.store(last.index, Release);
            self.shared
                .memory
                .lock()
                .written(self.current.generation, &self.written);
            self.written.clear();
        }
        // The cast is safe: segments are at most 1 GiB, and `put` keeps the buffer within the
        // segment.
        self.current.offset += bytes as u32;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_KEPT);
        let synced = self.on_disk();
        if std::mem::replace(&mut self.synced_vote, synced.vote) == synced.vote {
            return self.synced.write(synced);
        }
        self.shared.counters.background_fsyncs.fetch_add(1, Relaxed);
        self.synced.write_durably(synced)
    }

    /// Recycles the segments whose entries are all purged, oldest first.
    fn recycle(&mut self) {
        let Some(purged) = self.marks.purged else {
            return;
        };
        while let Some(oldest) = self.sealed.front().copied() {
            if oldest.highest.is_some_and(|highest| highest > purged.index) {
                break;
            }
            self.sealed.pop_front();
            self.shared.memory.lock().remove_file(oldest.generation);
            self.preallocator.recycle(oldest.generation);
        }
        self.count_segments();
    }

    fn count_segments(&self) {
        self.shared
            .counters
            .segments
            .store(self.sealed.len() as u64 + 1, Relaxed);
    }

    /// Records an I/O error as the log's fatal failure, and returns it.
    fn fail(&mut self, error: io::Error) -> io::Error {
        let factory = self.preallocator.factory();
        let action = format!("writing segment {:016x}", self.current.generation);
        let (fs, dir) = (factory.fs.as_ref(), factory.dir.clone());
        self.shared
            .failure
            .set(LogFailure::of_io(fs, dir, &action, &error));
        error
    }
}
