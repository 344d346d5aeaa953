//! Uses the pools and transactions of every database.

#![allow(dead_code, reason = "it is enough that it compiles")]

use std::{sync::Arc, time::Duration};

use accede_rm_agent::{
    Error, Registrar, describe_row_lock, global_lock, global_lock_within, is_retryable, mariadb,
    schema, sqlite,
};
use accede_tm_client::Xid;
use sqlx::{Database, Executor, Pool};

type Done<T = ()> = Result<T, sqlx::Error>;

/// Generates the same uses of the API for PostgreSQL and MariaDB.
macro_rules! database {
    ($name:ident, $accede:ident, $database:ident, $pool:ident) => {
        mod $name {
            use super::*;
            use $accede::{
                AtPool, AtPoolBuilder, AtSavepoint, AtTransaction, FencedTransaction, XaPool,
                XaTransaction,
            };

            async fn build(registrar: Arc<dyn Registrar>, url: &str) -> Result<AtPool, Error> {
                let builder: AtPoolBuilder = AtPool::builder(url)
                    .resource("stock-db")
                    .max_connections(5)
                    .acquire_timeout(Duration::from_secs(3))
                    .pool_options(sqlx::pool::PoolOptions::<sqlx::$database>::new())
                    .connect_options(url.parse().map_err(|_| Error::NoTransaction {
                        what: "a URL".to_owned(),
                    })?)
                    .phase_two_connections(2)
                    .step_connections(2)
                    .lock_wait(Duration::from_secs(5))
                    .allow_trigger("stock", "audit")
                    .allow_function("now")
                    .merge_column("stock", "note")
                    .full_images()
                    .escrow_column("stock", "count", 0..=100);
                let pool = builder.build(Arc::clone(&registrar))?;
                pool.check().await?;
                AtPool::builder(url).connect(registrar).await
            }

            async fn pool(pool: &AtPool, xid: Xid) -> Done<i64> {
                let _: (&str, &sqlx::$pool) = (pool.resource(), pool.plain());
                let number = 7;
                let sum = pool
                    .run(|tx| {
                        Box::pin(async move {
                            sqlx::query("DELETE FROM stock").execute(&mut *tx).await?;
                            let (one,): (i64,) =
                                sqlx::query_as("SELECT 1").fetch_one(&mut *tx).await?;
                            let two: i64 = sqlx::query_scalar("SELECT 2").fetch_one(tx).await?;
                            Ok::<_, sqlx::Error>(one + two + number)
                        })
                    })
                    .await?;
                for mut tx in [
                    pool.begin().await?,
                    pool.begin_in(xid).await?,
                    pool.begin_checked().await?,
                    pool.begin_plain().await?,
                ] {
                    statements(&mut tx).await?;
                    tx.rollback().await?;
                }
                sqlx::query("DELETE FROM stock").execute(pool).await?;
                of_any_executor(pool).await?;
                drop(sqlx::query("SELECT 1").fetch(pool));
                global_lock(of_any_executor(pool)).await?;
                global_lock_within(Duration::from_secs(1), of_any_executor(pool)).await?;
                with_any_database(pool.plain().clone()).await?;
                Ok(sum)
            }

            async fn statements(tx: &mut AtTransaction) -> Done {
                let _: Option<Xid> = tx.xid();
                of_any_executor(&mut *tx).await?;
                let mut part: AtSavepoint<'_> = tx.begin().await?;
                of_any_executor(&mut part).await?;
                part.begin().await?.commit().await?;
                part.rollback().await
            }

            async fn xa(pool: &AtPool, xid: Xid) -> Result<(), Error> {
                let xa: XaPool = pool.xa();
                xa.check().await?;
                let _: (&str, &sqlx::$pool) = (xa.resource(), xa.plain());
                let prepared = async {
                    let mut tx: XaTransaction = xa.begin().await?;
                    of_any_executor(&mut tx).await?;
                    let _: Option<Xid> = tx.xid();
                    tx.commit().await?;
                    xa.begin_in(xid).await?.rollback().await?;
                    let beside: AtTransaction = xa.begin_beside_at().await?;
                    beside.commit().await?;
                    xa.begin_beside_at_in(xid).await?.commit().await?;
                    xa.run(|tx| Box::pin(of_any_executor(tx))).await
                };
                prepared.await.map_err(|error: sqlx::Error| {
                    let _: bool = is_retryable(&error);
                    match Error::from_sqlx(&error) {
                        Some(Error::Refused(refused)) => Error::from(refused.clone()),
                        Some(own) if own.is_retryable() => Error::NoTransaction {
                            what: own.to_string(),
                        },
                        _ => Error::NoTransaction {
                            what: error.to_string(),
                        },
                    }
                })
            }

            async fn handler(tx: &mut FencedTransaction) -> Done<(Option<Xid>, Option<u32>)> {
                sqlx::query("SELECT 1").execute(&mut **tx).await?;
                of_any_executor(&mut *tx).await?;
                Ok((tx.xid(), tx.branch()))
            }

            async fn of_any_executor<'c>(
                executor: impl Executor<'c, Database = sqlx::$database>,
            ) -> Done {
                let done = executor.execute(sqlx::raw_sql("DELETE FROM stock")).await;
                done.map(drop)
            }

            /// A web server needs all of these futures to be `Send`.
            fn is_send(at: AtPool, xid: Xid) {
                tokio::spawn(async move {
                    xa(&at, xid).await.unwrap();
                    pool(&at, xid).await.unwrap();
                });
            }
        }
    };
}

use accede_rm_agent as postgres;
database!(on_postgres, postgres, Postgres, PgPool);
database!(on_mariadb, mariadb, MySql, MySqlPool);

mod on_sqlite {
    use super::*;
    use sqlite::{AtPool, AtPoolBuilder, AtTransaction, FencedTransaction};

    async fn build(registrar: Arc<dyn Registrar>, url: &str) -> Result<AtPool, Error> {
        let builder: AtPoolBuilder = AtPool::builder(url)
            .resource("stock-db")
            .max_connections(5)
            .acquire_timeout(Duration::from_secs(3))
            .lock_wait(Duration::from_secs(5))
            .merge_column("stock", "note");
        let pool = builder.build(Arc::clone(&registrar))?;
        pool.check().await?;
        AtPool::builder(url).connect(registrar).await
    }

    async fn pool(pool: &AtPool, xid: Xid) -> Done {
        let _: (&str, &sqlx::SqlitePool) = (pool.resource(), pool.plain());
        pool.run(|tx| Box::pin(statements(tx))).await?;
        for mut tx in [
            pool.begin().await?,
            pool.begin_in(xid).await?,
            pool.begin_checked().await?,
            pool.begin_plain().await?,
        ] {
            statements(&mut tx).await?;
            tx.rollback().await?;
        }
        sqlx::query("DELETE FROM stock").execute(pool).await?;
        with_any_database(pool.plain().clone()).await
    }

    async fn statements(tx: &mut AtTransaction) -> Done {
        let _: Option<Xid> = tx.xid();
        sqlx::query("DELETE FROM stock").execute(&mut *tx).await?;
        sqlx::query("DELETE FROM stock").execute(tx).await.map(drop)
    }

    async fn handler(tx: &mut FencedTransaction) -> Done<(Option<Xid>, Option<u32>)> {
        sqlx::query("SELECT 1").execute(&mut **tx).await?;
        Ok((tx.xid(), tx.branch()))
    }

    fn is_send(at: AtPool, xid: Xid) {
        tokio::spawn(async move { pool(&at, xid).await.unwrap() });
    }
}

/// Application code that is generic over any sqlx pool.
async fn with_any_database<DB: Database>(pool: Pool<DB>) -> Done
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
    DB::Arguments: sqlx::IntoArguments<DB>,
{
    let mut connection = pool.acquire().await?;
    sqlx::query::<DB>("SELECT 1")
        .execute(&mut *connection)
        .await?;
    sqlx::query::<DB>("SELECT 1").execute(&pool).await.map(drop)
}

/// An application's trait, implemented for the pools of two databases.
trait Named {
    fn name(&self) -> String;
}

impl Named for postgres::AtPool {
    fn name(&self) -> String {
        self.resource().to_owned()
    }
}

impl Named for mariadb::AtPool {
    fn name(&self) -> String {
        self.resource().to_owned()
    }
}

async fn tables(url: &str) -> Result<&'static str, Error> {
    schema::create(url).await?;
    schema::check(url).await?;
    let _: String = describe_row_lock(b"a key").to_string();
    schema::print(url)
}
