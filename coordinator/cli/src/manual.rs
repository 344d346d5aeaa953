//! Generates man pages and shell completions from the command-line definition.

use std::{fs, path::Path};

use clap::CommandFactory as _;
use clap_complete::Shell;
use serde::Serialize;

use crate::{args::Cli, failure::Failure, output::Output};

/// What `accede completions --json` prints.
#[derive(Serialize)]
struct Completions<'a> {
    script: &'a str,
}

/// What `accede manual --json` prints.
#[derive(Serialize)]
struct Manual<'a> {
    folder: &'a Path,
}

/// Runs `accede completions`.
///
/// # Errors
/// When stdout cannot be written.
pub(crate) fn completions(shell: Shell, output: Output) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "accede", &mut script);
    let script = String::from_utf8_lossy(&script);
    output.write(&Completions { script: &script }, &script)
}

/// Runs `accede manual`.
///
/// # Errors
/// When the folder cannot be written.
pub(crate) fn write(folder: &Path, output: Output) -> Result<(), Failure> {
    let failed = |error| Failure::failed(format!("cannot write to {}: {error}", folder.display()));
    fs::create_dir_all(folder).map_err(failed)?;
    clap_mangen::generate_to(Cli::command(), folder).map_err(failed)?;
    let text = format!("Wrote the man pages to {}.", folder.display());
    output.write(&Manual { folder }, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn man_pages_are_generated_for_subcommands() {
        let home = tempfile::tempdir().expect("a temporary directory");
        write(home.path(), Output::new(true)).expect("it can be written");
        for page in ["accede.1", "accede-serve.1", "accede-tx-why.1"] {
            let text = fs::read_to_string(home.path().join(page)).expect(page);
            assert!(text.contains(".SH SYNOPSIS"), "{page}: {text}");
        }
    }
}
