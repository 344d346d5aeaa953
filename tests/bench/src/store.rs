//! A temporary PostgreSQL server that holds coordinators' logs.

use accede_test_servers::{launch::Kind, until};
use anyhow::{Context as _, bail};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use crate::child::Running;

/// Commits are durable, and autovacuum runs as in production.
const SETTINGS: [&str; 4] = [
    "fsync=on",
    "synchronous_commit=on",
    "shared_buffers=512MB",
    "max_wal_size=4GB",
];

/// A running server, on the same disk as the coordinators' data directories.
pub(crate) struct Store {
    pub(crate) running: Running,
    /// Like `127.0.0.1:5432`. The user `postgres` needs no password.
    address: String,
}

impl Store {
    /// Starts the server, and waits until it accepts connections.
    ///
    /// # Errors
    /// Fails if PostgreSQL is not installed or does not start.
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let options = SETTINGS.map(|setting| ["-c", setting]);
        let (running, address) =
            Running::database("PostgreSQL", Kind::Postgres, &[], options.as_flattened())?;
        let store = Self { running, address };
        if let Err(error) = until(async || store.execute("postgres", "SELECT 1").await).await {
            let tail = store.running.tail();
            bail!("PostgreSQL did not start: {error:#}; {tail}");
        }
        Ok(store)
    }

    /// Replaces the database of this name with an empty one, and returns its URL.
    pub(crate) async fn create(&self, database: &str) -> anyhow::Result<String> {
        for statement in [
            format!("DROP DATABASE IF EXISTS {database} WITH (FORCE)"),
            format!("CREATE DATABASE {database}"),
        ] {
            self.execute("postgres", &statement).await?;
        }
        Ok(self.url(database))
    }

    async fn execute(&self, database: &str, sql: &str) -> anyhow::Result<()> {
        let mut connection = PgConnection::connect(&self.url(database)).await?;
        let done = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()))
            .execute(&mut connection)
            .await;
        done.with_context(|| format!("cannot run {sql}"))?;
        Ok(connection.close().await?)
    }

    fn url(&self, database: &str) -> String {
        format!("postgres://postgres@{}/{database}", self.address)
    }
}
