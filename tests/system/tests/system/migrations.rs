//! Checks that the tables of each earlier release are refused with the remedy, which then works.

use std::{fs, path::Path};

use accede_rm_agent::schema;
use accede_test_servers::{mariadb, postgres};
use anyhow::{Result, ensure};
use sqlx::{AssertSqlSafe, Database, Executor, MySqlPool, PgPool, Pool, SqlitePool, raw_sql};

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
    for &last in releases {
        for file in &files[applied..last] {
            let sql = AssertSqlSafe(fs::read_to_string(file)?);
            raw_sql(sql).execute(pool).await?;
        }
        applied = last;
        let refusal = schema::check(url).await.expect_err("outdated").to_string();
        for part in ["lacks migration", "accede schema create"] {
            ensure!(refusal.contains(part), "{refusal}");
        }
    }
    schema::create(url).await?;
    schema::check(url).await?;
    Ok(())
}

#[tokio::test]
async fn earlier_tables_are_refused_on_postgres() -> Result<()> {
    let url = postgres::database().await;
    let pool = PgPool::connect(&url).await?;
    check_releases(&pool, &url, "postgres", &[2, 5, 7, 10, 11, 12]).await
}

#[tokio::test]
async fn earlier_tables_are_refused_on_mariadb() -> Result<()> {
    let url = mariadb::database().await;
    let pool = MySqlPool::connect(&url).await?;
    check_releases(&pool, &url, "mariadb", &[2, 5, 7]).await
}

#[tokio::test]
async fn earlier_tables_are_refused_on_sqlite() -> Result<()> {
    let home = tempfile::tempdir()?;
    let url = format!("sqlite://{}/shop.db", home.path().display());
    let pool = SqlitePool::connect(&format!("{url}?mode=rwc")).await?;
    raw_sql("PRAGMA journal_mode = WAL").execute(&pool).await?;
    check_releases(&pool, &url, "sqlite", &[2, 5]).await
}
