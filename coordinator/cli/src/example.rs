//! `accede example`: creates a starter project with two small services.

mod proxied;
mod rust;
mod source;

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use serde::Serialize;

use self::source::Source;
use crate::{
    args::{Example, ExampleDatabase, Language},
    failure::Failure,
    output::Output,
};

/// A project that is ready to be written.
#[derive(Debug)]
struct Project {
    /// The relative path and the content of each file.
    files: Vec<(&'static str, String)>,
    /// Instructions for running the project.
    next_steps: String,
}

/// What `accede example --json` prints.
#[derive(Serialize)]
struct Written<'a> {
    folder: &'a Path,
    files: Vec<&'static str>,
}

/// Writes the project.
///
/// # Errors
/// The directory is not empty or not writable, `--from` does not lead to the libraries, or the
/// language cannot use the database.
pub(crate) fn run(given: &Example, output: Output) -> Result<(), Failure> {
    let Project { files, next_steps } = project(given)?;
    let folder = given.folder.as_path();
    make_empty(folder)?;
    for (name, content) in &files {
        write(&folder.join(name), content)?;
    }
    let written = Written {
        folder,
        files: files.iter().map(|(name, _)| *name).collect(),
    };
    let text = format!(
        "Created two services in {}, wallet and booking. {next_steps}",
        folder.display()
    );
    output.write(&written, &text)
}

fn project(given: &Example) -> Result<Project, Failure> {
    let source = Source::parse(&given.from)?;
    let starter = match given.language {
        Language::Rust => {
            let database = given.database.unwrap_or(ExampleDatabase::Sqlite);
            return rust::project(&source, database, &given.folder);
        }
        Language::Python => proxied::python,
        Language::Node => proxied::node,
        Language::Go => proxied::go,
        Language::Java => proxied::java,
    };
    if given.database == Some(ExampleDatabase::Sqlite) {
        return Err(Failure::usage(
            "--database sqlite is for Rust only, because other languages use accede proxy, which \
             needs a database server; leave out --database",
        ));
    }
    Ok(starter(&source)?.project(&given.folder))
}

fn make_empty(folder: &Path) -> Result<(), Failure> {
    fs::create_dir_all(folder).map_err(|error| failed("create", folder, &error))?;
    let mut entries = fs::read_dir(folder).map_err(|error| failed("read", folder, &error))?;
    match entries.next() {
        None => Ok(()),
        Some(_) => Err(Failure::failed(format!(
            "{} is not empty; name a directory that does not exist yet",
            folder.display()
        ))),
    }
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let folder = path.parent().unwrap_or(path);
    fs::create_dir_all(folder).map_err(|error| failed("create", folder, &error))?;
    let mode = if text.starts_with("#!") { 0o777 } else { 0o666 };
    fs::File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(|error| failed("write", path, &error))
}

fn failed(what: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot {what} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests;
