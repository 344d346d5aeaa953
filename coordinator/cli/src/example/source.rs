//! Determines where a starter project gets Accede's libraries, and escapes that location for the
//! project's files.

use std::{fs, path::Path};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::failure::Failure;

/// The value of `--from`.
#[derive(Debug)]
pub(super) enum Source<'a> {
    Clone(LocalClone<'a>),
    /// The URL of the repository.
    Url(&'a str),
}

/// The directory of a clone of the repository.
#[derive(Debug)]
pub(super) struct LocalClone<'a>(&'a str);

impl<'a> Source<'a> {
    pub(super) fn parse(from: &'a str) -> Result<Self, Failure> {
        printable(from)?;
        if Path::new(from).is_dir() {
            Ok(Self::Clone(LocalClone(from)))
        } else if from.contains("://") {
            Ok(Self::Url(from))
        } else {
            Err(Failure::usage(format!(
                "--from {from} is neither a directory nor a URL; for git@host:path write ssh://git@host/path"
            )))
        }
    }
}

impl LocalClone<'_> {
    /// Returns the absolute path of a directory in the clone.
    pub(super) fn path_of(&self, library: &str) -> Result<String, Failure> {
        let path = Path::new(self.0).join(library);
        let path = fs::canonicalize(&path).map_err(|error| {
            Failure::usage(format!("--from {}: {}: {error}", self.0, path.display()))
        })?;
        let path = path.to_str();
        printable(path.ok_or_else(|| Failure::usage("--from: the path is not UTF-8"))?)
            .map(str::to_owned)
    }
}

fn printable(text: &str) -> Result<&str, Failure> {
    if text.contains(char::is_control) {
        return Err(Failure::usage("--from contains a control character"));
    }
    Ok(text)
}

/// Escapes text for use between double quotes in TOML, JSON or go.mod. The text must have no
/// control characters.
pub(super) fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

/// Percent-encodes a path for use in a URL.
pub(super) fn percent_encoded(path: &str) -> String {
    const UNSAFE: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'/')
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(path, UNSAFE).to_string()
}

/// Quotes text as one argument of a command that the user pastes into a shell.
pub(super) fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/-._:@%+".contains(c);
    if text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
