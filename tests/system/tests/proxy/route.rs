//! Runs the same work through the proxy and with the library.

use std::time::Duration;

use accede_link::context::{TransactionContext, scope};
use accede_proto::Xid;
use accede_rm_agent::{AtPool, RmAgent, postgres::AtTransaction};
use anyhow::{Context as _, Result};
use futures_util::TryStreamExt as _;
use sqlx::{
    AssertSqlSafe, Either, Executor, PgPool, Postgres, Row as _, Transaction, pool::PoolConnection,
};

use crate::fixture::{Fixture, Proxy, port_and_database};

/// The `application_name` of the sessions that run the application's statements.
pub(crate) const APPLICATION: &str = "application";

/// How an application reaches the database.
#[derive(Clone, Debug)]
pub(crate) enum Route {
    /// Each local transaction may get another connection of this pool.
    Proxy(PgPool),
    Library(AtPool),
}

/// The two ways to reach one database: through the proxy, and with the Rust library.
pub(crate) struct Routes {
    pub(crate) both: [Route; 2],
    pub(crate) proxy: Proxy,
    pub(crate) agent: RmAgent,
}

pub(crate) enum Local {
    Proxy(Transaction<'static, Postgres>),
    Library(Box<AtTransaction>),
}

/// The number of rows that a statement affected, and the integers in the first row that it
/// returned.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) rows: u64,
    pub(crate) numbers: Vec<i32>,
}

impl Routes {
    pub(crate) async fn new(f: &Fixture) -> Result<Self> {
        let proxy = f.proxy(&["--lock-wait", "1m"]).await?;
        let name = port_and_database(&f.url)?.1;
        let named = |url: &str| format!("{url}?application_name={APPLICATION}");
        let pool = AtPool::builder(&named(&f.url)).lock_wait(Duration::from_secs(60));
        let agent = RmAgent::builder("library")
            .coordinator(
                f.coordinator
                    .as_ref()
                    .context("the process is running")?
                    .url(),
            )
            .postgres_pool(&name, pool)
            .start()
            .await?;
        let url = named(&format!(
            "postgres://postgres@127.0.0.1:{}/{name}",
            proxy.port
        ));
        let both = [
            Route::Proxy(PgPool::connect_lazy(&url)?),
            Route::Library(agent.postgres_pool(&name)?),
        ];
        Ok(Self { both, proxy, agent })
    }
}

async fn run<'c>(
    executor: impl Executor<'c, Database = Postgres>,
    sql: &str,
) -> sqlx::Result<Answer> {
    let mut steps = executor.fetch_many(sqlx::query(AssertSqlSafe(sql)));
    let mut answer = Answer::default();
    while let Some(step) = steps.try_next().await? {
        match step {
            Either::Left(done) => answer.rows += done.rows_affected(),
            Either::Right(row) if answer.numbers.is_empty() => {
                answer.numbers = (0..row.len())
                    .map_while(|n| row.try_get::<i32, _>(n).ok())
                    .collect();
            }
            Either::Right(_) => {}
        }
    }
    Ok(answer)
}

async fn joined(pool: &PgPool, xid: Xid) -> sqlx::Result<PoolConnection<Postgres>> {
    let mut connection = pool.acquire().await?;
    // The pooled connection may still be in a transaction, if a cancel request hit the end of its
    // last transaction or the reply to its BEGIN.
    sqlx::raw_sql("ROLLBACK").execute(&mut *connection).await?;
    let set = AssertSqlSafe(format!("SET accede.xid = '{xid}'"));
    sqlx::raw_sql(set).execute(&mut *connection).await?;
    Ok(connection)
}

impl Route {
    /// Runs a statement in autocommit mode.
    pub(crate) async fn run(&self, xid: Xid, sql: &str) -> sqlx::Result<Answer> {
        match self {
            Self::Proxy(pool) => run(&mut *joined(pool, xid).await?, sql).await,
            Self::Library(pool) => scope(Some(TransactionContext::new(xid)), run(pool, sql)).await,
        }
    }

    pub(crate) async fn begin(&self, xid: Xid) -> sqlx::Result<Local> {
        Ok(match self {
            Self::Proxy(pool) => {
                Local::Proxy(Transaction::begin(joined(pool, xid).await?, None).await?)
            }
            Self::Library(pool) => Local::Library(pool.begin_in(xid).await?.into()),
        })
    }
}

impl Local {
    pub(crate) async fn run(&mut self, sql: &str) -> sqlx::Result<Answer> {
        match self {
            Self::Proxy(transaction) => run(&mut **transaction, sql).await,
            Self::Library(transaction) => run(&mut **transaction, sql).await,
        }
    }

    pub(crate) async fn commit(self) -> sqlx::Result<()> {
        match self {
            Self::Proxy(transaction) => transaction.commit().await,
            Self::Library(transaction) => transaction.commit().await,
        }
    }
}
