//! Prepares the database that a service's test has just created.

use sqlx::{AssertSqlSafe, Executor, MySql, Pool, Postgres, Sqlite};

use crate::{
    engine::AtPool,
    error::Error,
    mariadb,
    modes::pools::{Pools, Servable},
    postgres, sqlite,
};

/// Creates Accede's tables in the database with this name, unless it has them.
pub(super) async fn create_missing_tables(pools: &Pools, name: &str) -> Result<(), Error> {
    if let Ok(pool) = pools.get::<Postgres>(name) {
        return migrate(&pool, postgres::schema::print().to_owned()).await;
    }
    if let Ok(pool) = pools.get::<MySql>(name) {
        return migrate(&pool, mariadb::schema::print().to_owned()).await;
    }
    let sql = format!("PRAGMA journal_mode = WAL;\n{}", sqlite::schema::print());
    migrate(&pools.get::<Sqlite>(name)?, sql).await
}

/// Runs the migrations `sql` through the pool's own connections.
async fn migrate<DB: Servable>(pool: &AtPool<DB>, sql: String) -> Result<(), Error>
where
    for<'c> &'c Pool<DB>: Executor<'c, Database = DB>,
{
    if pool.check().await.is_ok() {
        return Ok(());
    }
    match sqlx::raw_sql(AssertSqlSafe(sql))
        .execute(pool.phase_two())
        .await
    {
        // A test that shares the database may have created them at the same time.
        Err(error) if pool.check().await.is_err() => {
            Err(Error::database("creating the tables")(error))
        }
        _ => Ok(()),
    }
}
