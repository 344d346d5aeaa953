//! Rotates the archive's files: appends to the newest, starts a new one when it is full, and
//! deletes the oldest to stay within the size limit.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
};

use super::{last::LastInstant, record};
use crate::limits::{ARCHIVE_FILES, ARCHIVE_LINE_BYTES};

const PREFIX: &str = "transactions-";
const SUFFIX: &str = ".jsonl";
/// The file that is kept locked, so that no second daemon writes to the directory.
const LOCK: &str = "lock";

pub(super) struct Files {
    directory: PathBuf,
    /// The maximum total size of all files, in bytes.
    most: u64,
    /// The maximum size of one file, in bytes.
    full: u64,
    /// The newest file's number.
    number: u64,
    /// The newest file and its length. `None` if there is no file, or a write to it failed.
    file: Option<(File, u64)>,
    _lock: File,
}

impl Files {
    /// Opens the archive's directory, creating it if needed. Also returns the transactions that
    /// were archived last, so that they are not written again.
    pub(super) fn open(directory: &Path, most: u64) -> io::Result<(Self, LastInstant)> {
        fs::create_dir_all(directory)?;
        let lock = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(directory.join(LOCK))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another daemon is writing to it"),
            TryLockError::Error(error) => error,
        })?;
        let mut files = Self {
            directory: directory.to_owned(),
            most,
            full: most / ARCHIVE_FILES,
            number: 0,
            file: None,
            _lock: lock,
        };
        let mut last = LastInstant::default();
        for (number, path) in files.list()?.into_iter().rev() {
            files.number = files.number.max(number);
            let (file, length, tail) = open_and_trim(&path)?;
            if number == files.number {
                files.file = Some((file, length));
            }
            let lines = tail.rsplit(|byte| *byte == b'\n').filter_map(record::read);
            for (xid, ended_at) in lines {
                if last.at.is_some_and(|at| at != ended_at) {
                    break;
                }
                last.note(xid, Some(ended_at));
            }
            if last.at.is_some() {
                break;
            }
        }
        Ok((files, last))
    }

    /// Appends complete lines, and returns how many old files were deleted to make room.
    ///
    /// # Errors
    ///
    /// After an error, none of the lines count as written, and the next write starts a new file.
    pub(super) fn write(&mut self, lines: &[u8]) -> io::Result<u64> {
        let mut removed = 0;
        let (mut file, length) = match self.file.take() {
            Some((file, length)) if length + lines.len() as u64 <= self.full => (file, length),
            full => {
                if let Some((file, _)) = full {
                    file.sync_data()?;
                }
                removed = self.make_room()?;
                self.number += 1;
                (open(&self.path(self.number))?, 0)
            }
        };
        if let Err(error) = file.write_all(lines) {
            // Try to remove a partial line. Later lines go into a new file in any case.
            let _ = file.set_len(length);
            return Err(error);
        }
        self.file = Some((file, length + lines.len() as u64));
        Ok(removed)
    }

    /// Fsyncs the newest file.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file
            .as_ref()
            .map_or(Ok(()), |(file, _)| file.sync_data())
    }

    /// Removes the oldest archive files until another full-size file fits within the size limit.
    fn make_room(&self) -> io::Result<u64> {
        let files = self.list()?;
        let mut sizes = Vec::with_capacity(files.len());
        for (_, path) in files {
            let bytes = fs::metadata(&path)?.len();
            sizes.push((path, bytes));
        }
        let mut all: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
        let mut removed = 0;
        for (path, bytes) in sizes {
            if all + self.full <= self.most {
                break;
            }
            fs::remove_file(&path)?;
            tracing::info!(file = %path.display(), bytes, "deleted the oldest archive file");
            all -= bytes;
            removed += 1;
        }
        Ok(removed)
    }

    /// The files by number, the oldest first.
    fn list(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let name = entry.file_name();
            let number = name.to_str().and_then(|name| {
                name.strip_prefix(PREFIX)?
                    .strip_suffix(SUFFIX)?
                    .parse()
                    .ok()
            });
            if let Some(number) = number {
                files.push((number, entry.path()));
            }
        }
        files.sort();
        Ok(files)
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("{PREFIX}{number:010}{SUFFIX}"))
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .append(true)
        .create(true)
        .open(path)
}

/// Opens a file and truncates it after its last complete line. Also returns its length and its last
/// bytes.
fn open_and_trim(path: &Path) -> io::Result<(File, u64, Vec<u8>)> {
    let mut file = open(path)?;
    let length = file.metadata()?.len();
    // Read only the end of the file: enough for the last complete line and a torn one after it.
    let tail = length.min(2 * ARCHIVE_LINE_BYTES as u64);
    file.seek(SeekFrom::Start(length - tail))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let end = bytes
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |at| at + 1);
    let torn = (bytes.len() - end) as u64;
    if torn > 0 {
        tracing::info!(
            file = %path.display(),
            bytes = torn,
            "removed an incomplete line from the end of the archive"
        );
        file.set_len(length - torn)?;
    }
    bytes.truncate(end);
    Ok((file, length - torn, bytes))
}
