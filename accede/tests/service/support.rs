//! A daemon, a database with one table, and the statements that the tests share.

use accede::{Accede, AtPool, schema};
use accede_test_servers::{free_port, postgres};
use accede_tests::daemon::Daemon;
use anyhow::Result;
use sqlx::PgPool;
use tempfile::TempDir;

pub(crate) const TABLE: &str = "CREATE TABLE booking (room VARCHAR(20) PRIMARY KEY)";

pub(crate) struct Coordinator {
    daemon: Daemon,
    _home: TempDir,
}

impl Coordinator {
    pub(crate) async fn start() -> Result<Self> {
        let home = tempfile::tempdir()?;
        let daemon = Daemon::start(&home.path().join("data"), free_port()).await?;
        Ok(Self {
            daemon,
            _home: home,
        })
    }

    pub(crate) fn url(&self) -> String {
        self.daemon.url()
    }

    /// Starts a service on a new database, as its `main` would.
    pub(crate) async fn service(&self, name: &str) -> Result<Accede> {
        let url = fresh_database().await?;
        schema::create(&url).await?;
        let builder = Accede::builder(name).postgres(url);
        Ok(builder.coordinator(self.url()).start().await?)
    }
}

/// An address at which no coordinator listens.
pub(crate) fn nowhere() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

/// Returns the URL of a database that has the table `booking`, but none of Accede's.
pub(crate) async fn fresh_database() -> Result<String> {
    let url = postgres::database().await;
    let pool = PgPool::connect(&url).await?;
    sqlx::raw_sql(TABLE).execute(&pool).await?;
    pool.close().await;
    Ok(url)
}

pub(crate) async fn insert(pool: &AtPool, room: &str) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO booking VALUES ($1)").bind(room);
    insert.execute(pool).await.map(drop)
}

pub(crate) async fn rooms(pool: &AtPool) -> sqlx::Result<Vec<String>> {
    let select = sqlx::query_scalar("SELECT room FROM booking ORDER BY room");
    select.fetch_all(pool).await
}

/// Books a room, and then rolls back if it is the tower.
#[accede::transaction]
pub(crate) async fn book(pool: &AtPool, room: &str) -> anyhow::Result<()> {
    insert(pool, room).await?;
    anyhow::ensure!(room != "tower", "the tower is closed");
    Ok(())
}

/// Checks that one transaction commits and another rolls back.
pub(crate) async fn commit_and_roll_back(pool: &AtPool) -> Result<()> {
    book(pool, "sea").await?;
    let declined = book(pool, "tower").await.expect_err("it is closed");
    assert_eq!(declined.to_string(), "the tower is closed");
    assert_eq!(rooms(pool).await?, ["sea"]);
    Ok(())
}

pub(crate) fn is_refused_write(error: &sqlx::Error) -> bool {
    use accede::agent::Error;
    matches!(
        Error::from_sqlx(error),
        Some(Error::WriteOutsideTransaction { .. })
    )
}
