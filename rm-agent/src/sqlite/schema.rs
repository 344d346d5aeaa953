//! Implements `accede schema` for SQLite.

use std::str::FromStr as _;

use sqlx::{
    SqlitePool,
    sqlite::{SqliteConnectOptions, SqliteJournalMode, SqlitePoolOptions},
};

use super::{catalog, plan::plan, start_check};
use crate::{
    engine::{
        planning::{allowed::Allowed, samples::Samples},
        schema::TableSupport,
    },
    error::Error,
    limits,
};

/// The migrations that this library ships; [`create`] runs the same text.
const SQL: &str = concat!(
    include_str!("../../migrations/sqlite/0001_accede.sql"),
    "\n",
    include_str!("../../migrations/sqlite/0002_accede_fence.sql"),
    "\n",
    include_str!("../../migrations/sqlite/0003_accede_message.sql"),
    "\n",
    include_str!("../../migrations/sqlite/0004_accede_delivery.sql"),
    "\n",
    include_str!("../../migrations/sqlite/0005_accede_lease.sql"),
    "\n",
    include_str!("../../migrations/sqlite/0006_accede_position.sql"),
    "\n",
    include_str!("../../migrations/sqlite/0007_accede_outbox_checks.sql"),
);

/// Detects a fence table that an older version created without the `payload` column. SQLite has no
/// `ADD COLUMN IF NOT EXISTS`.
const MADE_WITHOUT_PAYLOAD: &str = "SELECT COUNT(*) FROM sqlite_schema WHERE name = 'accede_fence' \
     AND NOT EXISTS (SELECT 1 FROM pragma_table_info('accede_fence') WHERE name = 'payload')";

const ADD_PAYLOAD: &str = "ALTER TABLE accede_fence ADD COLUMN payload BLOB;\n";

fn options(url: &str) -> Result<SqliteConnectOptions, Error> {
    SqliteConnectOptions::from_str(url)
        .map_err(|error| Error::Configuration(format!("the database URL is invalid: {error}")))
}

async fn connect(options: SqliteConnectOptions) -> Result<SqlitePool, Error> {
    SqlitePoolOptions::new()
        .max_connections(1)
        .acquire_timeout(limits::START_CHECK_TIMEOUT)
        .connect_with(options)
        .await
        .map_err(Error::database("opening the database"))
}

/// Creates the file and this library's tables where they are missing, and switches the
/// database to WAL. Safe to repeat.
pub(crate) async fn create(url: &str) -> Result<(), Error> {
    let options = options(url)?
        .create_if_missing(true)
        .journal_mode(SqliteJournalMode::Wal);
    let pool = connect(options).await?;
    let older: i64 = sqlx::query_scalar(MADE_WITHOUT_PAYLOAD)
        .fetch_one(&pool)
        .await
        .map_err(Error::database("creating the tables"))?;
    let add = if older > 0 { ADD_PAYLOAD } else { "" };
    let script = format!("BEGIN IMMEDIATE;\n{add}{SQL}COMMIT;");
    let created = sqlx::raw_sql(sqlx::AssertSqlSafe(script))
        .execute(&pool)
        .await;
    pool.close().await;
    created
        .map(drop)
        .map_err(Error::database("creating the tables"))
}

/// Checks that this library's tables exist and have the expected definitions.
pub(crate) async fn check(url: &str) -> Result<(), Error> {
    let pool = connect(options(url)?).await?;
    let checked = match start_check::check(&pool).await {
        Ok(()) => start_check::check_fences(&pool).await,
        wrong => wrong,
    };
    pool.close().await;
    checked
}

/// Reports which kinds of statement AT supports on each table.
pub(crate) async fn tables(url: &str) -> Result<Vec<TableSupport>, Error> {
    let pool = connect(options(url)?).await?;
    let tables = Samples::read(&pool, COLUMNS).await?;
    let mut connection = pool
        .acquire()
        .await
        .map_err(Error::database("connecting"))?;
    let allowed = Allowed::default();
    let catalog = catalog::read(&mut connection, 0).await;
    let catalog = catalog.map_err(Error::own_or_database("reading the catalog"))?;
    let mut all = Vec::with_capacity(tables.len());
    for samples in tables {
        let mut planned = Vec::new();
        for sql in &samples.statements {
            let plan = plan(&mut connection, &catalog, &allowed, None, sql).await;
            planned.push(
                plan.map(drop)
                    .map_err(Error::own_or_database("planning a statement")),
            );
        }
        all.push(samples.judge(planned)?);
    }
    Ok(all)
}

/// Lists the writable columns of all tables, from which [`Samples::read`] builds sample statements.
const COLUMNS: &str = "
SELECT NULL, t.name, c.name, c.pk > 0 FROM pragma_table_list t, pragma_table_xinfo(t.name) c
WHERE t.schema = 'main' AND t.type IN ('table', 'virtual') AND substr(t.name, 1, 7) <> 'sqlite_'
  AND c.hidden = 0
ORDER BY t.name, c.cid";

/// The SQL that [`create`] runs.
pub(crate) fn print() -> &'static str {
    SQL
}
