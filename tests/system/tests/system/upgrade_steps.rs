//! Checks which sections of the upgrade guide `accede schema check` and `accede status` name.

use std::{fs, path::Path, process::Command};

use accede_test_servers::{free_port, mariadb, postgres};
use accede_tests::daemon::{Daemon, binary, without_settings};
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Database, Executor, MySqlPool, PgPool, Pool, SqlitePool, raw_sql};

use crate::other_roles::schema;

const SECTIONS: [&str; 7] = [
    "From 30e0147",
    "From 9a19cc0",
    "From 74c5d9c8",
    "From f6d5d474",
    "From c7f6c48f",
    "From 892e7a53",
    "From 76c53d08",
];

/// Applies the migrations of one release after the other. `releases` has the last migration of each
/// release that lacks some.
async fn check_releases<DB: Database>(
    pool: &Pool<DB>,
    url: &str,
    folder: &str,
    releases: &[usize],
) -> Result<()>
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
{
    let migrations = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../rm-agent/migrations");
    let files = fs::read_dir(migrations.join(folder))?.map(|file| Ok(file?.path()));
    let mut files = files.collect::<Result<Vec<_>>>()?;
    files.sort();
    let mut applied = 0;
    for (release, &last) in releases.iter().enumerate() {
        for file in &files[applied..last] {
            let sql = AssertSqlSafe(fs::read_to_string(file)?);
            raw_sql(sql).execute(pool).await?;
        }
        applied = last;
        let answer: Value = serde_json::from_str(&schema(&["check", url, "--json"])?)?;
        ensure!(
            answer["upgrade_sections"] == json!(SECTIONS[release..]),
            "{answer}"
        );
    }
    let shown = schema(&["check", url])?;
    ensure!(shown.contains(&format!("after {applied:04}")), "{shown}");

    schema(&["create", url])?;
    let answer = schema(&["check", url, "--json"])?;
    ensure!(!answer.contains("\"upgrade_"), "{answer}");
    Ok(())
}

#[tokio::test]
async fn schema_check_recognizes_each_release_on_postgres() -> Result<()> {
    let url = postgres::database().await;
    let pool = PgPool::connect(&url).await?;
    check_releases(&pool, &url, "postgres", &[2, 5, 7, 10, 11, 12]).await
}

#[tokio::test]
async fn schema_check_recognizes_each_release_on_mariadb() -> Result<()> {
    let url = mariadb::database().await;
    let pool = MySqlPool::connect(&url).await?;
    check_releases(&pool, &url, "mariadb", &[2, 5, 7]).await
}

#[tokio::test]
async fn schema_check_recognizes_each_release_on_sqlite() -> Result<()> {
    let home = tempfile::tempdir()?;
    let url = format!("sqlite://{}/shop.db", home.path().display());
    let pool = SqlitePool::connect(&format!("{url}?mode=rwc")).await?;
    raw_sql("PRAGMA journal_mode = WAL").execute(&pool).await?;
    check_releases(&pool, &url, "sqlite", &[2, 5]).await
}

#[tokio::test]
async fn status_of_a_current_coordinator_names_no_section() -> Result<()> {
    let home = tempfile::tempdir()?;
    let daemon = Daemon::start(&home.path().join("data"), free_port()).await?;
    let mut command = Command::new(binary());
    without_settings(&mut command);
    command.args(["status", "--json", "--coordinator", &daemon.url()]);
    let output = command.output()?;
    ensure!(output.status.success(), "{output:?}");
    let answer = String::from_utf8(output.stdout)?;
    ensure!(!answer.contains("\"upgrade_"), "{answer}");
    Ok(())
}
