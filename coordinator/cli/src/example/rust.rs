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
const ON_POSTGRES: [(&str, &str); 4] = [
    ("sqlite::AtPool", "AtPool"),
    (".sqlite(", ".postgres("),
    ("\"sqlite://", "\"postgres://postgres@localhost:5432/"),
    (".db?mode=rwc\"", "\""),
];

pub(super) fn project(
    source: &Source<'_>,
    database: ExampleDatabase,
    folder: &Path,
) -> Result<Project, Failure> {
    let commit = commit_in(env!("ACCEDE_VERSION"));
    let mut files = vec![
        ("Cargo.toml", manifest(source, commit)?),
        (".gitignore", "/target\n*.db\n*.db-*\n".to_owned()),
    ];
    files.extend(SERVICES.map(|(name, code)| (name, for_database(code, database))));
    let next_steps = format!(
        "Run each in its own terminal:\n  \
         cd {0} && cargo run --bin wallet\n  \
         cd {0} && cargo run --bin booking{1}",
        shell_word(&folder.to_string_lossy()),
        advice_on_pinning(source, commit)
    );
    Ok(Project { files, next_steps })
}

/// Returns the commit in a version such as `0.2.0 (c7f6c48f, 2026-12-01)`. A build without Git's
/// history has none.
fn commit_in(version: &str) -> Option<&str> {
    let (_, details) = version.split_once('(')?;
    details.split_once(',').map(|(commit, _)| commit)
}

fn advice_on_pinning(source: &Source<'_>, commit: Option<&str>) -> &'static str {
    match (source, commit) {
        (Source::Url(_), None) => {
            "\nThis binary does not know its commit, so Cargo takes the repository's newest. To pin \
             one, add rev = \"COMMIT\" to the dependency accede in Cargo.toml."
        }
        _ => "",
    }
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

/// Pins a Git dependency to `commit`, so that the library matches the binary and the services' code.
fn manifest(source: &Source<'_>, commit: Option<&str>) -> Result<String, Failure> {
    let rev = commit.map_or_else(String::new, |commit| format!(", rev = \"{commit}\""));
    let place = match source {
        Source::Clone(clone) => format!("path = \"{}\"", escaped(&clone.path_of("accede")?)),
        Source::Url(url) => format!("git = \"{}\"{rev}", escaped(url)),
    };
    Ok(format!(
        r#"[package]
name = "trips"
version = "0.1.0"
edition = "2024"

[dependencies]
accede = {{ {place}, features = ["axum", "reqwest"] }}
anyhow = "1"
axum = "0.8"
reqwest = {{ version = "0.13", default-features = false, features = ["json"] }}
serde = {{ version = "1", features = ["derive"] }}
serde_json = "1"
tokio = {{ version = "1", features = ["full"] }}
tracing = "0.1"
tracing-subscriber = "0.3"

# Keeps this project out of any enclosing workspace.
[workspace]
"#
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPOSITORY: Source<'static> = Source::Url("https://example.org/accede.git");

    #[test]
    fn git_dependency_is_pinned_to_the_commit_of_the_binary() {
        let commit = commit_in("0.2.0 (c7f6c48f, 2026-12-01)");
        let text = manifest(&REPOSITORY, commit).expect("a manifest");
        let pinned = r#"accede.git", rev = "c7f6c48f""#;
        assert!(text.contains(pinned), "{text}");
        assert_eq!(advice_on_pinning(&REPOSITORY, commit), "");
    }

    #[test]
    fn binary_without_a_commit_pins_nothing_and_says_so() {
        let commit = commit_in("0.2.0");
        let text = manifest(&REPOSITORY, commit).expect("a manifest");
        assert!(!text.contains("rev ="), "{text}");
        assert!(advice_on_pinning(&REPOSITORY, commit).contains("add rev ="));
    }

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
