//! The temporary directory of a run. It outlasts the run in two cases:
//!
//! - The run had a fixed port, where services may still expect it. The next run at that address
//!   takes the directory over, and continues its log.
//! - The run left branches unfinished. Only its log can tell the next run that serves their
//!   database which of them have committed.
//!
//! It holds the coordinator's `data`, a `lock`, and an empty file for each database that was served.
//! It may also hold the coordinator's `address`, a random `secret` and the databases' `names`.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

pub(super) const PREFIX: &str = "accede-dev-";
const SERVED: &str = "served-";
const ADDRESS: &str = "address";

/// A run's directory, which no other process uses while this value exists.
pub(super) struct Home {
    path: PathBuf,
    _lock: File,
}

impl Home {
    pub(super) fn lock(path: &Path) -> io::Result<Self> {
        let lock = File::create(path.join("lock"))?;
        lock.try_lock()?;
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path.join(name)).ok()
    }

    /// Replaces a file in one step, because the run may be killed. Only its owner can read it.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<(), String> {
        let written = NamedTempFile::new_in(&self.path).and_then(|mut file| {
            file.write_all(text.as_bytes())?;
            Ok(file.persist(self.path.join(name))?)
        });
        written
            .map(drop)
            .map_err(|error| format!("cannot write to {}: {error}", self.path.display()))
    }

    /// It is a subdirectory, so that `restore` does not mistake what a run leaves for real data.
    pub(super) fn data(&self) -> PathBuf {
        self.path.join("data")
    }

    /// Records that this run decides the branches in a database.
    pub(super) fn serve(&self, database: &str) -> Result<(), String> {
        self.write(&format!("{SERVED}{database}"), "")
    }

    /// Leaves this directory to the next run at an address.
    pub(super) fn leave_to(&self, address: &str) -> Result<(), String> {
        self.write(ADDRESS, address)
    }

    /// The directory that the same user's last run at an address has left.
    ///
    /// # Errors
    /// If that run has not ended.
    pub(super) fn left_to(&self, address: &str) -> io::Result<Option<Self>> {
        let is_left = |path: &PathBuf| {
            fs::read_to_string(path.join(ADDRESS)).is_ok_and(|found| found == address)
        };
        let left = self.of_all_runs().find(is_left);
        left.map(|path| Self::lock(&path)).transpose()
    }

    /// The directories of the same user's runs that have served a database, and have ended.
    pub(super) fn earlier(&self, database: &str) -> Vec<Self> {
        self.of_all_runs()
            .filter(|path| path.join(format!("{SERVED}{database}")).exists())
            .filter_map(|path| Self::lock(&path).ok())
            .collect()
    }

    /// The directories of the same user's runs.
    fn of_all_runs(&self) -> impl Iterator<Item = PathBuf> {
        let owner = |path: &Path| fs::symlink_metadata(path).ok().map(|found| found.uid());
        let beside = self.path.parent().and_then(|all| fs::read_dir(all).ok());
        let beside = beside.into_iter().flatten().flatten();
        beside
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX))
            .map(|entry| entry.path())
            .filter(move |path| owner(path) == owner(&self.path))
    }

    /// Records that nothing of this run is left in a database. The directory goes with the last one,
    /// unless it is left to the next run at its address.
    pub(super) fn forget(self, database: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(format!("{SERVED}{database}")))?;
        for entry in fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            if name == ADDRESS || name.to_string_lossy().starts_with(SERVED) {
                return Ok(());
            }
        }
        fs::remove_dir_all(&self.path)
    }
}
