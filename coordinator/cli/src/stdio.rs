//! Binary data on stdin and stdout, for commands that take `-` as a file name.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read as _, Write as _},
    os::fd::AsFd as _,
    path::Path,
};

pub(crate) fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns whether a path means stdout. This includes `/dev/stdout`, which must not be replaced
/// like a regular file.
pub(crate) fn is_stdout(path: &Path) -> bool {
    path.as_os_str() == "-" || path == Path::new("/dev/stdout")
}

/// Reads stdin to its end. Returns `None` for a terminal.
pub(crate) fn read() -> io::Result<Option<Vec<u8>>> {
    if io::stdin().is_terminal() {
        return Ok(None);
    }
    let mut content = Vec::new();
    io::stdin().read_to_end(&mut content)?;
    Ok(Some(content))
}

/// Writes to stdout, and fsyncs it if it is a file. A closed pipe is an error.
pub(crate) fn write(content: &[u8]) -> io::Result<()> {
    let mut stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    stdout.write_all(content)?;
    if stdout.metadata()?.is_file() {
        stdout.sync_all()?;
    }
    Ok(())
}
