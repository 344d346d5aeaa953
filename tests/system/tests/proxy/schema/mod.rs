//! Checks that the reports of `accede schema` match the proxy's behavior.

mod check;
mod dumps;
mod held;
mod mysql;
mod names;

use std::process::Command;

use accede_tests::daemon::{binary, without_settings};
use anyhow::{Result, ensure};
use sqlx::AssertSqlSafe;

use crate::fixture::Fixture;

/// Runs `accede schema …`, and returns its exit code with all that it printed.
fn schema(words: &[&str]) -> Result<(Option<i32>, String)> {
    let mut command = Command::new(binary());
    without_settings(&mut command);
    let output = command.arg("schema").args(words).output()?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    Ok((output.status.code(), printed))
}

fn succeeds(words: &[&str]) -> Result<String> {
    let (code, printed) = schema(words)?;
    ensure!(code == Some(0), "{words:?}: {printed}");
    Ok(printed)
}

/// Expects the exit code 1, and these parts in the output.
fn fails(words: &[&str], parts: &[&str]) -> Result<()> {
    let (code, printed) = schema(words)?;
    let says_all = parts.iter().all(|part| printed.contains(part));
    let names_rust = words.contains(&"--proxy") && printed.contains("AtPool");
    ensure!(
        code == Some(1) && says_all && !names_rust,
        "{words:?}: {printed}"
    );
    Ok(())
}

async fn run(fixture: &Fixture, sql: &str) -> Result<()> {
    let sql = sqlx::raw_sql(AssertSqlSafe(sql));
    Ok(sql.execute(&fixture.direct).await.map(drop)?)
}

/// Creates the standard fixture, and drops its table without a primary key, which the proxy would
/// refuse to write.
async fn prepared() -> Result<Fixture> {
    let fixture = Fixture::new().await?;
    run(&fixture, "DROP TABLE keyless").await?;
    Ok(fixture)
}
