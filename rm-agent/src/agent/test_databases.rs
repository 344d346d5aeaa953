//! Prepares the database that a service's test has just created.

use sqlx::{AssertSqlSafe, Executor, Pool};

use super::Servable;
use crate::{
    Error,
    any::AtPool,
    schema::{self, Kind},
};

/// Creates Accede's tables through the pool's own connections, unless the database has them. `scheme`
/// is that of its URL.
pub(super) async fn create_missing_tables<DB: Servable>(
    pool: &AtPool<DB>,
    scheme: &str,
) -> Result<(), Error>
where
    for<'c> &'c Pool<DB>: Executor<'c, Database = DB>,
{
    if pool.check().await.is_ok() {
        return Ok(());
    }
    let settings = match schema::kind(scheme)? {
        Kind::Sqlite => "PRAGMA journal_mode = WAL;\n",
        Kind::Postgres | Kind::MariaDb => "",
    };
    let sql = AssertSqlSafe(format!("{settings}{}", schema::print(scheme)?));
    match sqlx::raw_sql(sql).execute(pool.phase_two()).await {
        // A test that shares the database may have created them at the same time.
        Err(error) if pool.check().await.is_err() => {
            Err(Error::database("creating the tables")(error))
        }
        _ => Ok(()),
    }
}
