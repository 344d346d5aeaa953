//! Checks that a program on the crates underneath `accede` works with the oldest supported sqlx.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use accede_tests::daemon::{Daemon, binary, free_port};
use anyhow::{Context as _, Result, ensure};

use crate::repository;

const MAIN: &str = r#"
mod savings;

#[tokio::main]
async fn main() {
    // Compiles only if the application's sqlx is the agent's.
    let _: accede_rm_agent::sqlx::Error = sqlx::Error::RowNotFound;
    let coordinator = std::env::args().nth(1).unwrap();
    let lines = savings::run(&coordinator, "sqlite://giro.db?mode=rwc", "sqlite://savings.db?mode=rwc");
    println!("{:?}", lines.await.unwrap());
}
"#;

fn run(command: &mut Command, folder: &Path) -> Result<String> {
    let command = command.env("CARGO_TARGET_DIR", repository::target());
    let output = command.current_dir(folder).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {errors}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Writes a program that requires Accede 0.2.0 and sqlx 0.9.0, and returns its directory.
fn program_in(home: &Path) -> Result<PathBuf> {
    // Start from the example, whose dependencies the tutorial builds anyway.
    let example = ["example", "rust", "app", "--from", &repository::URL];
    run(Command::new(binary()).args(example), home)?;
    let app = home.join("app");
    repository::repin(&app)?;
    let manifest = fs::read_to_string(app.join("Cargo.toml"))?;
    let source = manifest
        .split_once("accede = { ")
        .and_then(|(_, rest)| rest.split_once(", features"));
    let (source, _) = source.context("the starter does not depend on accede")?;
    let released = format!(
        r#"[dependencies]
accede-rm-agent = {{ version = "0.2.0", {source} }}
accede-tm-client = {{ version = "0.2.0", {source}, features = ["reqwest"] }}
sqlx = "=0.9.0""#
    );
    let manifest = manifest.replace("[dependencies]", &released);
    fs::write(app.join("Cargo.toml"), manifest)?;
    fs::copy(
        repository::project().join("Cargo.lock"),
        app.join("Cargo.lock"),
    )?;
    fs::write(app.join("src/main.rs"), MAIN)?;
    let savings = include_str!("oldest_sqlx/savings.rs");
    fs::write(app.join("src/savings.rs"), savings)?;
    Ok(app)
}

#[test]
fn manifest_for_accede_0_2_0_with_sqlx_0_9_0_resolves() -> Result<()> {
    let home = tempfile::tempdir()?;
    let app = program_in(home.path())?;
    run(Command::new("cargo").args(["update", "--workspace"]), &app)?;
    let locked = fs::read_to_string(app.join("Cargo.lock"))?;
    assert!(locked.contains("name = \"sqlx-core\"\nversion = \"0.9.0\""));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn program_for_accede_0_2_0_with_sqlx_0_9_0_builds_and_runs() -> Result<()> {
    let _building = repository::BUILDING.lock().await;
    let home = tempfile::tempdir()?;
    let app = program_in(home.path())?;
    let daemon = Daemon::start(&home.path().join("data"), free_port()).await?;
    let mut cargo = Command::new("cargo");
    let printed = run(cargo.args(["run", "--bin", "trips", &daemon.url()]), &app)?;
    assert!(
        printed.contains(r#""giro: 70", "savings: 30""#),
        "{printed}"
    );
    Ok(())
}
