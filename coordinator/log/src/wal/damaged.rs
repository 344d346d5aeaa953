//! Saves the unreadable end of the log to a file, so that a person can still examine it.

use std::io;
use std::path::{Path, PathBuf};

use crate::fs::{self, Fs};

/// Number of `damaged-*.bin` files that are kept, each a copy of an unreadable last write. Most
/// power failures under load produce one.
pub(super) const KEPT: usize = 8;

/// Parses the sequence number from the name of a `damaged-*.bin` file.
fn number_of(name: &str) -> Option<u32> {
    let fields = name.strip_prefix("damaged-")?.strip_suffix(".bin")?;
    fields.split_once('-')?.0.parse().ok()
}

/// Writes the bytes that were found at an offset of a segment, durably, and returns the file's path.
///
/// An existing copy is never overwritten: if a crash interrupts the erasure of the write, the
/// earlier copy is the complete one.
pub(super) fn save(
    fs: &dyn Fs,
    dir: &Path,
    (generation, offset): (u64, usize),
    bytes: &[u8],
) -> io::Result<PathBuf> {
    let names = fs.list(dir)?.into_iter();
    let mut saved: Vec<(u32, String)> = names
        .filter_map(|name| Some((number_of(&name)?, name)))
        .collect();
    saved.sort_unstable();
    let name_of = |number: u32| format!("damaged-{number:06}-{generation:016x}-{offset}.bin");
    // Reuse the newest file if it has the same bytes, so that repeated failed starts do not evict
    // the copies of older damaged writes.
    let repeated = saved.pop_if(|(number, name)| {
        *name == name_of(*number)
            && fs::read_file(fs, &dir.join(name)).is_ok_and(|content| content == bytes)
    });
    // Removed first, so that the fsync of the directory after the write makes this durable too.
    for (_, old) in saved.iter().rev().skip(KEPT - 1) {
        fs.remove(&dir.join(old))?;
    }
    let name = match repeated {
        Some((_, name)) => name,
        None => {
            let name = name_of(saved.last().map_or(1, |(last, _)| last.saturating_add(1)));
            fs::write_file(fs, dir, &name, &[bytes])?;
            name
        }
    };
    Ok(dir.join(name))
}
