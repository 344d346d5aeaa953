//! Starts a temporary PostgreSQL server.

use accede_rm_agent::schema;
use accede_test_servers::{launch::Kind::Postgres, until};
use anyhow::{Context as _, anyhow};
use sqlx::{Connection as _, PgConnection};

use super::{Backend, Database, Kind, ROWS};
use crate::child::Running;

/// The server's options, which minimize background work but keep commits fully durable.
const SETTINGS: [&str; 9] = [
    "fsync=on",
    "synchronous_commit=on",
    "max_prepared_transactions=100",
    "shared_buffers=512MB",
    "max_wal_size=4GB",
    "checkpoint_timeout=1h",
    "autovacuum=off",
    "shared_preload_libraries=pg_stat_statements",
    // Tracking is enabled only on the connections whose statements are counted.
    "pg_stat_statements.track=none",
];

pub(super) async fn start(wrapper: &[String], connections: u32) -> anyhow::Result<Database> {
    let connections = format!("max_connections={connections}");
    let settings = SETTINGS.into_iter().chain([&*connections]);
    let options = Vec::from_iter(settings.flat_map(|setting| ["-c", setting]));
    let (running, address) = Running::database("postgres", Postgres, wrapper, &options)?;
    let database = Database {
        backend: Backend::Server(running.into()),
        kind: Kind::Postgres,
        address,
        url_parts: ("postgres://postgres@", "/postgres"),
    };
    fill(&database).await?;
    Ok(database)
}

async fn fill(database: &Database) -> anyhow::Result<()> {
    let url = database.url();
    let mut connection = until(async || Ok(PgConnection::connect(&url).await?))
        .await
        .map_err(|error| anyhow!("PostgreSQL did not start: {error}; {}", database.tail()))?;
    schema::create(&url).await?;
    let fill = format!(
        "CREATE EXTENSION pg_stat_statements;
         CREATE TABLE stock (
             product bigint PRIMARY KEY, name text NOT NULL, count bigint NOT NULL,
             reserved bigint NOT NULL, note text);
         CREATE TABLE deliveries (
             id bigint PRIMARY KEY, product bigint NOT NULL, count bigint NOT NULL);
         INSERT INTO stock
             SELECT n, 'product ' || n, 1000000, 0, 'shelf ' || n % 100
             FROM generate_series(1, {ROWS}) n;
         VACUUM ANALYZE stock"
    );
    for statement in fill.split(';') {
        sqlx::raw_sql(sqlx::AssertSqlSafe(statement.to_owned()))
            .execute(&mut connection)
            .await
            .context("cannot populate the database")?;
    }
    Ok(())
}
