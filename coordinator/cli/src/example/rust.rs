//! The starter project in Rust, whose services contain their agents.

use std::path::Path;

use super::{
    Project,
    source::{Source, escaped, shell_word},
};
use crate::{args::ExampleDatabase, failure::Failure};

/// The source files of the two services, embedded from this package's `examples/`.
const SERVICES: [(&str, &str); 2] = [
    (
        "src/bin/booking.rs",
        include_str!("../../examples/booking.rs"),
    ),
    (
        "src/bin/wallet.rs",
        include_str!("../../examples/wallet.rs"),
    ),
];

/// The replacements that convert the services from SQLite to PostgreSQL.
const ON_POSTGRES: [(&str, &str); 5] = [
    ("sqlite::AtPool", "AtPool"),
    (".sqlite(", ".postgres("),
    (".sqlite_pool(", ".pool("),
    ("\"sqlite://", "\"postgres://postgres@localhost:5432/"),
    (".db?mode=rwc\"", "\""),
];

pub(super) fn project(
    source: &Source<'_>,
    database: ExampleDatabase,
    folder: &Path,
) -> Result<Project, Failure> {
    let mut files = vec![
        ("Cargo.toml", manifest(source)?),
        (".gitignore", "/target\n*.db\n*.db-*\n".to_owned()),
    ];
    files.extend(SERVICES.map(|(name, code)| (name, for_database(code, database))));
    let next_steps = format!(
        "Run each in its own terminal:\n  \
         cd {0} && cargo run --bin wallet\n  \
         cd {0} && cargo run --bin booking",
        shell_word(&folder.to_string_lossy())
    );
    Ok(Project { files, next_steps })
}

fn for_database(code: &str, database: ExampleDatabase) -> String {
    match database {
        ExampleDatabase::Sqlite => code.to_owned(),
        ExampleDatabase::Postgres => ON_POSTGRES
            .iter()
            .fold(code.to_owned(), |code, (sqlite, postgres)| {
                code.replace(sqlite, postgres)
            }),
    }
}

fn manifest(source: &Source<'_>) -> Result<String, Failure> {
    let place = |library: &str| match source {
        Source::Clone(clone) => clone
            .path_of(library)
            .map(|path| format!("path = \"{}\"", escaped(&path))),
        Source::Url(url) => Ok(format!("git = \"{}\"", escaped(url))),
    };
    Ok(format!(
        r#"[package]
name = "trips"
version = "0.1.0"
edition = "2024"

[dependencies]
accede-rm-agent = {{ {rm_agent} }}
accede-tm-client = {{ {tm_client}, features = ["reqwest"] }}
anyhow = "1"
axum = "0.8"
reqwest = {{ version = "0.13", default-features = false, features = ["json"] }}
reqwest-middleware = {{ version = "0.5", default-features = false, features = ["json"] }}
serde = {{ version = "1", features = ["derive"] }}
serde_json = "1"
tokio = {{ version = "1", features = ["full"] }}
tracing = "0.1"
tracing-subscriber = "0.3"

# Keeps this project out of any enclosing workspace.
[workspace]
"#,
        rm_agent = place("rm-agent")?,
        tm_client = place("tm-client")?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postgres_example_does_not_mention_sqlite() {
        for (name, code) in SERVICES {
            for (sqlite, _) in ON_POSTGRES {
                assert!(code.contains(sqlite), "{name} has no {sqlite}");
            }
            let code = for_database(code, ExampleDatabase::Postgres);
            assert!(!code.to_lowercase().contains("sqlite"), "{name}: {code}");
        }
    }
}
