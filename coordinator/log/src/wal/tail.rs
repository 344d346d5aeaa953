//! Handles the bytes after the log's last valid record at startup.

use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::synced::{self, Synced, SyncedFile};
use super::{Shared, damaged};
use crate::error::OpenError;
use crate::fs::{self, Fs, FsFile};

/// The state of the bytes after the last valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TailState {
    /// Nothing was written after the last valid record.
    Clean,
    /// A write that is not known to have completed. It was torn, or damaged after a power failure.
    Incomplete,
    /// A write that was durable and may have been acknowledged, but is now unreadable.
    Damaged,
}

/// Whether other copies of the log exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Copies {
    /// There are no other copies, because this node is the only voter.
    None,
    /// There are no other copies, but an operator has accepted the loss of data.
    NoneNeeded,
    /// Other members have the log, and will replicate the truncated entries again.
    Elsewhere,
}

/// The end of a log after recovery has read it. Nothing may be written before [`Self::repair`] is
/// called.
#[must_use]
pub(crate) struct Tail {
    pub(super) state: TailState,
    pub(super) fs: Arc<dyn Fs>,
    pub(super) dir: PathBuf,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn FsFile>,
    pub(super) generation: u64,
    /// The range to overwrite with zeros, so that intact records of a truncated write cannot
    /// reappear after a new record.
    pub(super) stale: Range<usize>,
    /// What is left of the unreadable write, starting at the first byte that will be zeroed.
    pub(super) remains: Vec<u8>,
    pub(super) synced: SyncedFile,
}

impl Tail {
    /// Truncates the unreadable bytes, unless that would lose the only copy of an acknowledged
    /// write.
    pub(crate) fn repair(self, shared: &Shared, copies: Copies) -> Result<(), OpenError> {
        let (file, offset) = (self.path.display(), self.stale.start);
        if (self.state, copies) == (TailState::Damaged, Copies::None) {
            return Err(OpenError::DamagedEnd {
                file: self.path,
                offset: offset as u64,
            });
        }
        let saved = self.save()?;
        let saved_to = saved
            .as_ref()
            .map(|path| tracing::field::display(path.display()));
        match self.state {
            TailState::Clean => {}
            TailState::Damaged => tracing::error!(
                %file, offset, saved_to,
                "removing a damaged write from the end of the log; it may have been \
                 acknowledged and is lost unless another member has it. Check the disk"
            ),
            TailState::Incomplete => tracing::warn!(
                %file, offset, saved_to,
                "removing an incomplete write from the end of the log. This is expected after \
                 a power failure, but disk damage can look the same"
            ),
        }
        let is_truncated = copies == Copies::Elsewhere
            && (self.state != TailState::Clean || shared.is_truncated.load(Relaxed));
        shared.is_truncated.store(is_truncated, Relaxed);
        // Record the truncation before erasing, so that a crash cannot leave a truncated log that
        // looks intact.
        let synced = Synced::new(
            (self.generation, offset as u32),
            shared.memory.lock().vote,
            is_truncated,
        );
        let noted = self.synced.write_durably(synced);
        noted.map_err(OpenError::io(
            "write",
            &self.path.with_file_name(synced::NAME),
        ))?;
        if !self.stale.is_empty() {
            fs::write_all_at(
                self.file.as_ref(),
                &vec![0; self.stale.len()],
                offset as u64,
            )
            .and_then(|()| self.file.sync_data())
            .map_err(OpenError::io("write", &self.path))?;
        }
        Ok(())
    }

    /// Copies what is left of the unreadable last write, if anything, to a file. An error leaves
    /// the log unchanged.
    fn save(&self) -> Result<Option<PathBuf>, OpenError> {
        if self.remains.is_empty() {
            return Ok(None);
        }
        let place = (self.generation, self.stale.start);
        match damaged::save(self.fs.as_ref(), &self.dir, place, &self.remains) {
            Ok(path) => Ok(Some(path)),
            // If the disk is full, skip saving a write that may merely be torn. The node can run on
            // its preallocated segments, and an ordinary power failure must not keep it from
            // starting.
            Err(error)
                if self.state == TailState::Incomplete
                    && matches!(error.kind(), StorageFull | QuotaExceeded) =>
            {
                tracing::warn!(%error, "cannot save the incomplete write; free some disk space");
                Ok(None)
            }
            Err(error) => Err(OpenError::io(
                "save the log's unreadable last write in",
                &self.dir,
            )(error)),
        }
    }
}
