//! Writes the output files of commands.

use std::{
    fs::{File, Permissions},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

use crate::failure::Failure;

/// Who may read a file.
#[derive(Clone, Copy)]
pub(crate) enum Readers {
    Owner = 0o600,
    All = 0o644,
}

/// Replaces a file atomically, so that it is never seen half written, even after a crash.
pub(crate) fn write(path: &Path, content: &[u8], readers: Readers) -> Result<(), Failure> {
    let write = || {
        let (mut file, folder) = temporary_beside(path)?;
        file.write_all(content)?;
        file.as_file()
            .set_permissions(Permissions::from_mode(readers as u32))?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        File::open(folder)?.sync_all()
    };
    write().map_err(cannot("write", path))
}

/// Checks that [`write()`] could create the file, without changing it.
pub(crate) fn check_writable(path: &Path) -> Result<(), Failure> {
    let written = temporary_beside(path).and_then(|(mut file, _)| file.write_all(&[0]));
    written.map_err(cannot("write", path))
}

/// Creates a temporary file that can replace `path`. Also returns their directory.
fn temporary_beside(path: &Path) -> io::Result<(NamedTempFile, PathBuf)> {
    if (path.exists() && !path.is_file()) || path.to_string_lossy().ends_with('/') {
        return Err(io::Error::other("it is not a regular file"));
    }
    let path = std::path::absolute(path)?;
    let folder = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    Ok((NamedTempFile::new_in(folder)?, folder.to_owned()))
}

pub(crate) fn cannot<'a>(verb: &'a str, path: &'a Path) -> impl Fn(io::Error) -> Failure + 'a {
    move |error| Failure::failed(format!("cannot {verb} {}: {error}", path.display()))
}
