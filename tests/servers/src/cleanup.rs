//! Drops the databases of finished tests. A full run creates hundreds. Each takes 8 MB in
//! PostgreSQL, and slows down every search for foreign keys in MariaDB, which opens all tables.
//!
//! Tests hold only a URL, so there is nothing to implement `Drop` for. But each test runs in its
//! own thread, and the name of its database contains that thread's id.

use std::{path::Path, time::Duration};

use sqlx::{AssertSqlSafe, Connection, Executor, MySqlConnection, PgConnection};

use crate::Server;

/// In PostgreSQL, every `DROP DATABASE` forces a checkpoint. Dropping in batches is cheaper,
/// because only the first checkpoint has anything to write.
const INTERVAL: Duration = Duration::from_secs(5);

/// Selects the databases without sessions or prepared transactions. On the others, `DROP DATABASE`
/// would wait and then fail.
const UNUSED_IN_POSTGRES: &str = "SELECT datname::text FROM pg_database d
    WHERE NOT EXISTS (SELECT FROM pg_stat_activity WHERE datid = d.oid)
      AND NOT EXISTS (SELECT FROM pg_prepared_xacts WHERE database = d.datname)";

const UNUSED_IN_MARIADB: &str = "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA
    WHERE SCHEMA_NAME NOT IN (SELECT DB FROM information_schema.PROCESSLIST WHERE DB IS NOT NULL)";

/// The suffix that marks a database as owned by the current thread. Without `/proc` the suffix is
/// empty, and the database is never dropped.
pub(crate) fn owner_suffix() -> String {
    let thread = std::fs::read_link("/proc/thread-self").ok();
    let id = thread.as_deref().and_then(Path::file_name);
    id.map_or_else(String::new, |id| format!("_thread{}", id.display()))
}

fn owner_has_ended(database: &str) -> bool {
    // A test may derive the names of further databases by appending to its own.
    let suffix = database.rsplit_once("_thread").map(|(_, suffix)| suffix);
    let id = suffix
        .and_then(|suffix| suffix.split('_').next())
        .map(str::parse);
    matches!(id, Some(Ok::<u32, _>(id)) if !Path::new(&format!("/proc/{id}")).exists())
}

/// Keeps dropping the databases of finished tests, until the future is dropped.
pub async fn drop_finished_databases(postgres: &Server, mariadb: &Server) -> ! {
    loop {
        tokio::time::sleep(INTERVAL).await;
        // A server may still be starting. The next round tries again.
        let _ = drop_in_postgres(&format!("{}/postgres", postgres.base_url)).await;
        let _ = drop_in_mariadb(&mariadb.base_url).await;
    }
}

async fn drop_in_postgres(admin: &str) -> sqlx::Result<()> {
    let mut connection = PgConnection::connect(admin).await?;
    let unused: Vec<String> = sqlx::query_scalar(UNUSED_IN_POSTGRES)
        .fetch_all(&mut connection)
        .await?;
    drop_finished(connection, &unused).await
}

async fn drop_in_mariadb(admin: &str) -> sqlx::Result<()> {
    let mut connection = MySqlConnection::connect(admin).await?;
    // A drop that waited for a prepared branch would hold up the searches of other tests.
    let never_wait = "SET lock_wait_timeout = 0, innodb_lock_wait_timeout = 0";
    connection.execute(never_wait).await?;
    let unused: Vec<String> = sqlx::query_scalar(UNUSED_IN_MARIADB)
        .fetch_all(&mut connection)
        .await?;
    drop_finished(connection, &unused).await
}

async fn drop_finished<C>(mut connection: C, unused: &[String]) -> sqlx::Result<()>
where
    C: Connection,
    for<'c> &'c mut C: Executor<'c, Database = C::Database>,
{
    for name in unused.iter().filter(|name| owner_has_ended(name)) {
        // A failure to drop one database must not prevent dropping the others.
        let drop = AssertSqlSafe(format!("DROP DATABASE {name}"));
        let _ = connection.execute(sqlx::raw_sql(drop)).await;
    }
    connection.close().await
}
