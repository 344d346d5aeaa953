//! Reads the text files that people write: tokens, certificates and settings.

use std::{fs, io, path::Path};

/// Reads UTF-8 text, without the byte order mark that some editors put first.
///
/// # Errors
/// The file cannot be read, or is not UTF-8.
pub fn read(path: &Path) -> io::Result<String> {
    let text = fs::read_to_string(path)?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
