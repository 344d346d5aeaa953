//! Prepares the next segment off the write path and recycles old segments.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread;

use parking_lot::{Condvar, Mutex};

use super::format::{END_MARK, Salt, SegmentHeader};
use crate::config::{ClusterId, SPARE_SEGMENTS};
use crate::fs::{Fs, FsFile, Mode, write_all_at};
#[cfg(feature = "planted-bugs")]
use crate::planted::{self, Bug};
use crate::stats::Counters;

/// Size of each write that fills a segment with zeros. Linux caches a file in units as large as the
/// writes that created them, and each later fsync walks all blocks of its unit.
const ZERO_CHUNK: usize = 16 * 1024;
const NEW_SEGMENT: &str = "segment.tmp";

/// File name of a segment in use.
pub(crate) fn segment_name(generation: u64) -> String {
    format!("log-{generation:016x}.seg")
}

/// File name of a segment kept for reuse.
fn spare_name(generation: u64) -> String {
    format!("spare-{generation:016x}.seg")
}

/// Parses a segment's generation (its sequence number) from its file name.
pub(crate) fn generation_of(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-")?.strip_suffix(".seg")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

fn is_spare(name: &str) -> bool {
    name.starts_with("spare-") && name.ends_with(".seg")
}

/// A segment with its header on disk and no records.
#[derive(Clone, Debug)]
pub(crate) struct Prepared {
    pub(crate) generation: u64,
    pub(crate) file: Arc<dyn FsFile>,
    pub(crate) bytes: u64,
}

/// Creates and recycles segment files.
#[derive(Clone, Debug)]
pub(crate) struct SegmentFactory {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) dir: PathBuf,
    pub(crate) cluster: ClusterId,
    pub(crate) segment_bytes: u64,
    pub(crate) counters: Arc<Counters>,
    /// Set when recycling a segment failed, after which it is unknown which file names are on disk.
    pub(crate) recycling_failed: Arc<AtomicBool>,
}

impl SegmentFactory {
    /// Returns the checksum salt for a segment.
    pub(crate) fn salt(&self, generation: u64) -> Salt {
        Salt::new(self.cluster, generation)
    }

    /// Durably creates an empty segment under its final name.
    pub(crate) fn prepare(&self, generation: u64) -> io::Result<Prepared> {
        let (path, file) = match self.spare()? {
            Some(spare) => spare,
            None => self.zeroed()?,
        };
        let header = SegmentHeader {
            cluster: self.cluster,
            generation,
            segment_bytes: self.segment_bytes,
        };
        write_all_at(
            file.as_ref(),
            &[&header.encode()[..], &END_MARK].concat(),
            0,
        )?;
        file.sync_data()?;
        // Rename last, so that a file with a segment's name always has a valid header.
        self.fs
            .rename(&path, &self.dir.join(segment_name(generation)))?;
        #[cfg(not(feature = "planted-bugs"))]
        self.fs.sync_dir(&self.dir)?;
        #[cfg(feature = "planted-bugs")]
        if !planted::is(Bug::SegmentNameNotForced) {
            self.fs.sync_dir(&self.dir)?;
        }
        self.counters.background_fsyncs.fetch_add(2, Relaxed);
        Ok(Prepared {
            generation,
            file: Arc::from(file),
            bytes: self.segment_bytes,
        })
    }

    /// Returns a recycled segment file of the configured size, if there is one. Recycled files of
    /// other sizes are deleted along the way.
    fn spare(&self) -> io::Result<Option<(PathBuf, Box<dyn FsFile>)>> {
        if self.recycling_failed.load(Relaxed) {
            return Ok(None);
        }
        for name in self
            .fs
            .list(&self.dir)?
            .iter()
            .filter(|name| is_spare(name))
        {
            let path = self.dir.join(name);
            let file = self.fs.open(&path, Mode::Write)?;
            if file.size()? == self.segment_bytes {
                return Ok(Some((path, file)));
            }
            self.fs.remove(&path)?;
        }
        Ok(None)
    }

    /// Creates a file filled with zeros. Blocks that were never written would need a metadata flush
    /// on their first fsync.
    fn zeroed(&self) -> io::Result<(PathBuf, Box<dyn FsFile>)> {
        let path = self.dir.join(NEW_SEGMENT);
        remove_if_exists(self.fs.as_ref(), &path)?;
        let file = self.fs.open(&path, Mode::CreateNew)?;
        let filled = self.fill(file.as_ref());
        if let Err(e) = filled {
            // Try to free the space, but report the original error.
            let _ = self.fs.remove(&path);
            return Err(e);
        }
        Ok((path, file))
    }

    fn fill(&self, file: &dyn FsFile) -> io::Result<()> {
        file.reserve(self.segment_bytes)?;
        let zeros = vec![0; ZERO_CHUNK];
        let mut offset = 0;
        while offset < self.segment_bytes {
            let chunk = ZERO_CHUNK.min((self.segment_bytes - offset) as usize);
            write_all_at(file, &zeros[..chunk], offset)?;
            offset += chunk as u64;
        }
        self.counters.background_fsyncs.fetch_add(1, Relaxed);
        file.sync_data()
    }

    /// Removes a segment from the log, and may keep its file for reuse. The old records stay in the
    /// file, but become invalid on reuse, because checksums are seeded with the segment's number.
    ///
    /// After a failure, nothing is recycled until the next start. Removing a newer segment before
    /// an older one would leave a gap in the segment numbers.
    fn recycle(&self, generation: u64) {
        if self.recycling_failed.load(Relaxed) {
            return;
        }
        if let Err(error) = self.try_recycle(generation) {
            self.recycling_failed.store(true, Relaxed);
            tracing::warn!(
                dir = %self.dir.display(), generation, %error,
                "cannot recycle old log segments; they are kept until the next start"
            );
        }
    }

    fn try_recycle(&self, generation: u64) -> io::Result<()> {
        let path = self.dir.join(segment_name(generation));
        let spares = self
            .fs
            .list(&self.dir)?
            .iter()
            .filter(|name| is_spare(name))
            .count();
        if spares < SPARE_SEGMENTS {
            self.fs
                .rename(&path, &self.dir.join(spare_name(generation)))?;
        } else {
            self.fs.remove(&path)?;
        }
        // Fsync the directory after each removed segment, oldest first, so that a crash cannot
        // leave a gap in the segment numbers.
        self.fs.sync_dir(&self.dir)
    }
}

pub(crate) fn remove_if_exists(fs: &dyn Fs, path: &Path) -> io::Result<()> {
    match fs.remove(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

enum Job {
    Prepare(u64),
    Recycle(u64),
}

/// The slot through which the preallocator passes a segment to the writer.
#[derive(Default)]
struct Ready {
    slot: Mutex<Option<io::Result<Prepared>>>,
    filled: Condvar,
}

impl Ready {
    fn put(&self, result: io::Result<Prepared>) {
        *self.slot.lock() = Some(result);
        self.filled.notify_one();
    }

    fn take(&self) -> io::Result<Prepared> {
        let mut slot = self.slot.lock();
        loop {
            match slot.take() {
                Some(result) => return result,
                None => self.filled.wait(&mut slot),
            }
        }
    }
}

/// Prepares and recycles segments for the writer, either on a dedicated thread or inline.
pub(crate) struct SegmentPreallocator {
    factory: SegmentFactory,
    ready: Arc<Ready>,
    jobs: Option<mpsc::Sender<Job>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl SegmentPreallocator {
    /// Runs jobs immediately on the caller's thread, in a deterministic order.
    pub(crate) fn inline(factory: SegmentFactory) -> Self {
        Self {
            factory,
            ready: Arc::default(),
            jobs: None,
            thread: None,
        }
    }

    /// Runs jobs on a dedicated thread.
    pub(crate) fn threaded(factory: SegmentFactory) -> io::Result<Self> {
        let mut preallocator = Self::inline(factory);
        let (jobs, queue) = mpsc::channel();
        let (factory, ready) = (
            preallocator.factory.clone(),
            Arc::clone(&preallocator.ready),
        );
        let work = move || {
            for job in queue {
                run_job(&factory, &ready, &job);
            }
        };
        preallocator.thread = Some(
            thread::Builder::new()
                .name("accede-log-segments".to_owned())
                .spawn(work)?,
        );
        preallocator.jobs = Some(jobs);
        Ok(preallocator)
    }

    /// Supplies a segment that is already prepared.
    pub(crate) fn provide(&self, prepared: Prepared) {
        self.ready.put(Ok(prepared));
    }

    /// Starts preparing the segment `generation`. Every request must be followed by a
    /// [`SegmentPreallocator::take`].
    pub(crate) fn request(&self, generation: u64) {
        self.do_job(Job::Prepare(generation));
    }

    /// Recycles a segment that the log no longer needs.
    pub(crate) fn recycle(&self, generation: u64) {
        self.do_job(Job::Recycle(generation));
    }

    fn do_job(&self, job: Job) {
        let left = match &self.jobs {
            Some(jobs) => jobs.send(job).err().map(|mpsc::SendError(job)| job),
            None => Some(job),
        };
        if let Some(job) = left {
            run_job(&self.factory, &self.ready, &job);
        }
    }

    /// Waits for the most recently requested segment. If preparing it failed, tries one more time.
    pub(crate) fn take(&self, generation: u64) -> io::Result<Prepared> {
        match self.ready.take() {
            Ok(prepared) => Ok(prepared),
            Err(_) => self.factory.prepare(generation),
        }
    }

    pub(crate) fn factory(&self) -> &SegmentFactory {
        &self.factory
    }
}

fn run_job(factory: &SegmentFactory, ready: &Ready, job: &Job) {
    match *job {
        Job::Prepare(generation) => {
            let prepared = factory.prepare(generation);
            if let Err(error) = &prepared {
                factory.counters.prepare_failures.fetch_add(1, Relaxed);
                tracing::error!(
                    dir = %factory.dir.display(), %error,
                    "cannot create the next log segment; the log will stop if this still \
                     fails when the current segment is full"
                );
            }
            ready.put(prepared);
        }
        Job::Recycle(generation) => factory.recycle(generation),
    }
}

impl Drop for SegmentPreallocator {
    fn drop(&mut self) {
        drop(self.jobs.take());
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, it has already reported the panic.
            let _ = thread.join();
        }
    }
}
