//! Opens a data directory: takes the lock, checks the identity and reads the segments.

use std::any::Any;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use memmap2::MmapMut;
use parking_lot::Mutex;

use super::format::{BadHeader, END_MARK, HEADER_BYTES, SegmentHeader, VERSION};
use super::memory::Memory;
use super::preallocator::{
    Prepared, SegmentFactory, SegmentPreallocator, generation_of, remove_if_exists, segment_name,
};
use super::scan::{self, Scan};
use super::synced::SyncedFile;
use super::tail::{Copies, Tail, TailState};
use super::writer::{ActiveSegment, Marks, SealedSegment, Writer};
use super::{Failure, Shared, Vote};
use crate::config::{LogConfig, MAX_ENTRY_BYTES};
use crate::error::OpenError;
use crate::fs::{self, Fs, FsFile, Mode};
use crate::identity::{self, Identity};
use crate::snapshot::mark_of;

/// Where the writer and the segment preallocator run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunMode {
    /// On dedicated threads.
    Threads,
    /// On the caller's thread, in a deterministic order.
    Inline,
}

/// A data directory that has been locked and read.
pub(crate) struct Opened {
    pub(crate) identity: Identity,
    pub(crate) writer: Writer,
}

const LOCK_NAME: &str = "LOCK";

/// Opens the directory of an unreplicated log, and truncates a torn last write.
pub(crate) fn open(config: &LogConfig, run_mode: RunMode) -> Result<Opened, OpenError> {
    let (opened, tail) = read(config, run_mode)?;
    tail.repair(&opened.writer.shared, Copies::None)?;
    Ok(opened)
}

/// Locks a directory, checks its identity, and reads all segments. Everything that was read is
/// durable when this returns.
pub(crate) fn read(config: &LogConfig, run_mode: RunMode) -> Result<(Opened, Tail), OpenError> {
    config.check()?;
    let fs = config.fs.as_ref();
    let dir = &config.data_dir;
    fs.create_dir_all(dir)
        .map_err(OpenError::io("create", dir))?;
    let lock = take_lock(fs, dir)?;
    // A killed process may have left directory entries that are not yet on disk.
    fs.sync_dir(dir).map_err(OpenError::io("sync", dir))?;
    let names = fs.list(dir).map_err(OpenError::io("list", dir))?;
    for name in names.iter().filter(|name| name.ends_with(".tmp")) {
        let path = dir.join(name);
        remove_if_exists(fs, &path).map_err(OpenError::io("remove", &path))?;
    }
    let mut generations: Vec<u64> = names
        .iter()
        .filter_map(|name| generation_of(name))
        .collect();
    generations.sort_unstable();

    let on_disk = identity::read(fs, dir)?;
    if let (Some(found), Some(expected)) = (on_disk, config.cluster_id) {
        identity::same(&dir.join(identity::NAME), expected, found.cluster)?;
    }
    let identity = match on_disk {
        Some(identity) if identity.is_retired && !config.opens_retired => {
            return Err(OpenError::unfit(dir, identity::RETIRED));
        }
        Some(identity) => identity,
        None => Identity {
            cluster: config.cluster_id.map_or_else(identity::new_cluster, Ok)?,
            node_identity: config.node_identity,
            is_retired: false,
        },
    };
    let cluster = identity.cluster;
    let factory = SegmentFactory {
        fs: Arc::clone(&config.fs),
        dir: dir.clone(),
        cluster,
        segment_bytes: config.segment_bytes,
        counters: Arc::default(),
        recycling_failed: Arc::default(),
    };
    if on_disk.is_none() {
        if names.iter().any(|name| mark_of(name).is_some()) {
            return Err(no_identity(dir, "snapshots"));
        }
        first_start(&factory, identity, &generations)?;
        generations = vec![1];
    } else if generations.is_empty() {
        return Err(OpenError::Missing {
            dir: dir.clone(),
            what: "all log segments".to_owned(),
        });
    }
    let memory = Memory::new(cluster, config.cache_bytes);
    let scanner = LogScanner {
        factory: &factory,
        memory,
        sealed: VecDeque::new(),
    };
    let (scanned, tail) = scanner.run(&generations)?;
    let writer = scanned.into_writer(run_mode, tail.synced.clone(), lock)?;
    Ok((Opened { identity, writer }, tail))
}

fn take_lock(fs: &dyn Fs, dir: &Path) -> Result<Arc<dyn Any + Send + Sync>, OpenError> {
    let path = dir.join(LOCK_NAME);
    match fs.lock(&path) {
        Ok(lock) => Ok(Arc::from(lock)),
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => Err(OpenError::AnotherDaemon {
            dir: dir.to_path_buf(),
        }),
        Err(e) => Err(OpenError::io("lock", &path)(e)),
    }
}

/// Initializes a new data directory: creates the first segment and then writes the `IDENTITY` file.
/// A directory without that file counts as unused, so the leftovers of an earlier attempt are
/// removed.
fn first_start(
    factory: &SegmentFactory,
    identity: Identity,
    leftovers: &[u64],
) -> Result<(), OpenError> {
    let fs = factory.fs.as_ref();
    for &generation in leftovers {
        let path = factory.dir.join(segment_name(generation));
        let content = fs::read_file(fs, &path).map_err(OpenError::io("read", &path))?;
        if scan::has_records(&content) {
            return Err(no_identity(&factory.dir, "log segments"));
        }
        fs.remove(&path).map_err(OpenError::io("remove", &path))?;
    }
    make(factory, 1)?;
    SyncedFile::create(fs, &factory.dir)?;
    identity::write(fs, &factory.dir, identity)
}

fn no_identity(dir: &Path, although: &str) -> OpenError {
    OpenError::Missing {
        dir: dir.to_path_buf(),
        what: format!(
            "the file {:?}, although there are {although}",
            identity::NAME
        ),
    }
}

fn make(factory: &SegmentFactory, generation: u64) -> Result<Prepared, OpenError> {
    factory.prepare(generation).map_err(|e| match e.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => OpenError::DiskFull {
            dir: factory.dir.clone(),
            needed: factory.segment_bytes,
            available: factory.fs.available_bytes(&factory.dir).unwrap_or(0),
        },
        _ => OpenError::io("make", &factory.dir.join(segment_name(generation)))(e),
    })
}

/// The state of the recovery pass, which reads all segments, oldest first.
struct LogScanner<'a> {
    factory: &'a SegmentFactory,
    memory: Memory,
    sealed: VecDeque<SealedSegment>,
}

/// A segment that has been opened.
struct OpenSegment {
    generation: u64,
    path: PathBuf,
    file: Arc<dyn FsFile>,
    content: MmapMut,
}

/// Reads a file into an anonymous mapping, which returns its memory to the system on drop. An
/// allocator would retain that memory, although the daemon never needs as much again.
fn read_whole(file: &dyn FsFile) -> std::io::Result<MmapMut> {
    let size = usize::try_from(file.size()?).map_err(std::io::Error::other)?;
    let mut content = MmapMut::map_anon(size)?;
    fs::read_exact_at(file, &mut content, 0)?;
    Ok(content)
}

/// The result of the recovery pass, from which the writer is built.
struct ScannedLog<'a> {
    factory: &'a SegmentFactory,
    memory: Memory,
    sealed: VecDeque<SealedSegment>,
    current: ActiveSegment,
    next: Option<Prepared>,
    is_truncated: bool,
}

impl<'a> LogScanner<'a> {
    fn run(mut self, generations: &[u64]) -> Result<(ScannedLog<'a>, Tail), OpenError> {
        self.check_no_gap(generations)?;
        let mut left = generations.iter().copied();
        while let Some(generation) = left.next() {
            let segment = self.open_segment(generation)?;
            let scan = scan::replay(
                &segment.content,
                &segment.path,
                generation,
                &mut self.memory,
            )?;
            self.memory.add_file(generation, Arc::clone(&segment.file));
            if scan.sealed {
                fsync(self.factory, &segment)?;
                self.sealed.push_back(SealedSegment {
                    generation,
                    highest: scan.highest,
                });
                continue;
            }
            let next = self.check_remaining_segments(left, &segment, &scan)?;
            return self.finish(segment, &scan, next);
        }
        let missing = generations.last().map_or(1, |last| last + 1);
        Err(OpenError::Missing {
            dir: self.factory.dir.clone(),
            what: format!("the segment {}", segment_name(missing)),
        })
    }

    fn check_no_gap(&self, generations: &[u64]) -> Result<(), OpenError> {
        match generations.windows(2).find(|pair| pair[1] != pair[0] + 1) {
            None => Ok(()),
            Some(pair) => Err(OpenError::Missing {
                dir: self.factory.dir.clone(),
                what: format!("the segment {}", segment_name(pair[0] + 1)),
            }),
        }
    }

    fn open_segment(&self, generation: u64) -> Result<OpenSegment, OpenError> {
        let fs = self.factory.fs.as_ref();
        let path = self.factory.dir.join(segment_name(generation));
        let file = fs
            .open(&path, Mode::Write)
            .map_err(OpenError::io("open", &path))?;
        let content = read_whole(file.as_ref()).map_err(OpenError::io("read", &path))?;
        let damaged = |what: &str| OpenError::DamagedMiddle {
            file: path.clone(),
            offset: 0,
            what: what.to_owned(),
        };
        let header = SegmentHeader::decode(&content).map_err(|bad| match bad {
            BadHeader::Newer(found) => OpenError::NewerVersion {
                file: path.clone(),
                found,
                supported: u32::from(VERSION),
            },
            BadHeader::Damaged(what) => damaged(what),
        })?;
        identity::same(&path, self.factory.cluster, header.cluster)?;
        if header.generation != generation {
            return Err(damaged(
                "the file was renamed: its header specifies a different segment",
            ));
        }
        if header.segment_bytes != content.len() as u64 {
            return Err(damaged("the file's length does not match its header"));
        }
        Ok(OpenSegment {
            generation,
            path,
            file: Arc::from(file),
            content,
        })
    }

    /// Checks that the current segment is followed by at most one preallocated segment without
    /// records, and returns that segment.
    fn check_remaining_segments(
        &self,
        rest: impl Iterator<Item = u64>,
        tail: &OpenSegment,
        scan: &Scan,
    ) -> Result<Option<Prepared>, OpenError> {
        let mut next = None;
        for generation in rest {
            let segment = self.open_segment(generation)?;
            let salt = self.factory.salt(generation);
            let empty = scan::last_batch(&segment.content, HEADER_BYTES as usize, salt).is_none();
            if next.is_some() || !empty {
                return Err(OpenError::DamagedMiddle {
                    file: tail.path.clone(),
                    offset: scan.end as u64,
                    what: format!("{}, and a later segment has records", scan.why),
                });
            }
            let bytes = segment.content.len() as u64;
            next = Some(Prepared {
                generation,
                file: segment.file,
                bytes,
            });
        }
        Ok(next)
    }

    /// Classifies the bytes after the last valid record as a clean end, a torn write, or damage.
    fn finish(
        mut self,
        tail: OpenSegment,
        scan: &Scan,
        next: Option<Prepared>,
    ) -> Result<(ScannedLog<'a>, Tail), OpenError> {
        let later = scan::last_batch(&tail.content, scan.end, self.factory.salt(tail.generation));
        if later.is_some_and(|(batch, _)| batch as usize > scan.end) {
            return Err(OpenError::DamagedMiddle {
                file: tail.path,
                offset: scan.end as u64,
                what: format!("{}, and records of a later write follow", scan.why),
            });
        }
        fsync(self.factory, &tail)?;
        self.check_start()?;
        let (synced, known) = SyncedFile::open(self.factory.fs.as_ref(), &self.factory.dir)?;
        let mark = scan.end..tail.content.len().min(scan.end + END_MARK.len());
        let is_marked = END_MARK.starts_with(&tail.content[mark.clone()]);
        // Older versions wrote no zeros after the last record, so in a recycled segment the records
        // from its previous use may follow directly.
        let may_lack_mark = known.is_none() && self.memory.purged.is_some();
        let state = match known {
            Some(known) if known.end > (tail.generation, scan.end as u32) => TailState::Damaged,
            _ if later.is_none() && (is_marked || may_lack_mark) => TailState::Clean,
            _ => TailState::Incomplete,
        };
        let stale =
            scan.end..later.map_or(if is_marked { scan.end } else { mark.end }, |(_, end)| end);
        let synced_end = known.filter(|known| known.end.0 == tail.generation);
        let known_end = stale
            .end
            .max(synced_end.map_or(0, |known| known.end.1 as usize));
        let end = Tail {
            state,
            fs: Arc::clone(&self.factory.fs),
            dir: self.factory.dir.clone(),
            path: tail.path,
            file: Arc::clone(&tail.file),
            generation: tail.generation,
            remains: match state {
                TailState::Clean => Vec::new(),
                _ => remains(&tail.content, scan.end..known_end).to_vec(),
            },
            stale,
            synced,
        };
        let logged = self.memory.vote.map(|vote| (vote.term, vote.node));
        if let Some((term, node)) = known
            .and_then(|known| known.vote)
            .filter(|vote| Some(*vote) > logged)
        {
            self.memory.vote = Some(Vote {
                term,
                node,
                committed: false,
            });
        }
        let current = ActiveSegment {
            generation: tail.generation,
            file: tail.file,
            offset: scan.end as u32,
            bytes: tail.content.len() as u64,
            highest: scan.highest,
        };
        if let Some(mark) = self.memory.committed {
            // Lower the commit position if it is past the last entry, which happens only if the log
            // has lost committed entries at its end.
            let last = self.memory.last();
            if last.is_none_or(|last| last.index < mark.index) {
                self.memory.committed = last;
            }
        }
        let scanned = ScannedLog {
            factory: self.factory,
            memory: self.memory,
            sealed: self.sealed,
            current,
            next,
            is_truncated: known.is_some_and(|known| known.is_truncated),
        };
        Ok((scanned, end))
    }

    /// Checks that no entries are missing between the last purged entry and the oldest remaining
    /// one.
    fn check_start(&self) -> Result<(), OpenError> {
        let expected = self.memory.purged.map_or(0, |mark| mark.index + 1);
        match self.memory.first() {
            Some(first) if first > expected => Err(OpenError::Missing {
                dir: self.factory.dir.clone(),
                what: format!("the entries {expected} to {}", first - 1),
            }),
            _ => Ok(()),
        }
    }
}

/// Returns the bytes of an unreadable write, without trailing zeros. The write spans at least the
/// byte range `known`. A record with an unreadable header may have any length, so the largest
/// possible record is assumed to follow that range.
fn remains(content: &[u8], known: Range<usize>) -> &[u8] {
    let end = content.len().min(known.end + MAX_ENTRY_BYTES);
    let bytes = content.get(known.start..end).unwrap_or_default();
    let last = bytes.iter().rposition(|byte| *byte != 0);
    &bytes[..last.map_or(0, |last| last + 1)]
}

/// Fsyncs a segment that was read. A killed process may have left unsynced records, which from now
/// on count as committed.
fn fsync(factory: &SegmentFactory, segment: &OpenSegment) -> Result<(), OpenError> {
    factory.counters.background_fsyncs.fetch_add(1, Relaxed);
    segment
        .file
        .sync_data()
        .map_err(OpenError::io("sync", &segment.path))
}

impl ScannedLog<'_> {
    fn into_writer(
        self,
        run_mode: RunMode,
        synced: SyncedFile,
        lock: Arc<dyn Any + Send + Sync>,
    ) -> Result<Writer, OpenError> {
        let Self {
            factory,
            memory,
            sealed,
            current,
            next,
            is_truncated,
        } = self;
        let preallocator = match run_mode {
            RunMode::Inline => SegmentPreallocator::inline(factory.clone()),
            RunMode::Threads => SegmentPreallocator::threaded(factory.clone())
                .map_err(OpenError::io("start a thread for", &factory.dir))?,
        };
        match next {
            Some(next) => preallocator.provide(next),
            None => preallocator.request(current.generation + 1),
        }
        let marks = Marks {
            vote: memory.vote,
            committed: memory.committed,
            purged: memory.purged,
        };
        let counters = Arc::clone(&factory.counters);
        counters
            .durable_index
            .store(memory.last().map_or(0, |mark| mark.index), Release);
        let shared = Arc::new(Shared {
            memory: Mutex::new(memory),
            counters,
            failure: Failure::new(),
            is_truncated: is_truncated.into(),
        });
        Ok(Writer::new(
            shared,
            preallocator,
            current,
            sealed,
            marks,
            synced,
            lock,
        ))
    }
}
