//! Defines the arguments of `accede example`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// `example`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  accede example rust trips --from https://example.org/accede.git
  cd trips && cargo run --bin wallet")]
pub(crate) struct Example {
    /// The project's programming language.
    pub(crate) language: Language,
    /// The directory to create for the project.
    pub(crate) folder: PathBuf,
    /// The source of Accede's libraries: the URL of its repository, as for `cargo install --git`,
    /// or the path of a clone.
    #[arg(long, value_name = "URL|FOLDER")]
    pub(crate) from: String,
    /// The kind of database that both services use.
    #[arg(long, value_enum, value_name = "KIND", default_value_t = ExampleDatabase::Sqlite)]
    pub(crate) database: ExampleDatabase,
}

/// Languages that there are examples in.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Language {
    /// Rust, with axum, reqwest and sqlx.
    Rust,
}

/// Databases that there are examples for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ExampleDatabase {
    /// SQLite files; no server is needed.
    Sqlite,
    /// The databases "wallet" and "booking" on a PostgreSQL server.
    Postgres,
}
