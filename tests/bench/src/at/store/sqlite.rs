//! Runs the benchmark's statements on SQLite.

use std::{sync::Arc, time::Duration};

use accede_proto::Xid;
use accede_rm_agent::{Registrar, RmAgent, RmAgentBuilder, sqlite::AtPool};
use anyhow::anyhow;
use futures_util::future::{BoxFuture, ready};
use sqlx::{
    AssertSqlSafe, Executor, SqlitePool,
    sqlite::{SqliteConnectOptions, SqlitePoolOptions, SqliteSynchronous},
};

use super::{
    Job, RESOURCE, Store,
    statements::{IS_UNDO_LEFT, QUESTION_MARKS},
};
use crate::at::local::Finisher;

/// SQLite has no queue for its write lock, so a connection may starve until the round is over.
const BUSY_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) struct Sqlite {
    plain: SqlitePool,
    at: AtPool,
}

pub(super) async fn with_agent(
    agent: RmAgentBuilder,
    url: &str,
    connections: u32,
) -> anyhow::Result<(RmAgent, Arc<dyn Store>)> {
    let pool = AtPool::builder(url).max_connections(connections);
    let agent = agent.sqlite_pool(RESOURCE, pool).start().await?;
    let (plain, at) = (plain(url)?, agent.sqlite_pool(RESOURCE)?);
    Ok((agent, Arc::new(Sqlite { plain, at })))
}

pub(super) fn local(
    registrar: Arc<dyn Registrar>,
    url: &str,
    connections: u32,
) -> anyhow::Result<Sqlite> {
    let pool = AtPool::builder(url).resource(RESOURCE);
    let at = pool.max_connections(connections).build(registrar)?;
    let plain = plain(url)?;
    Ok(Sqlite { plain, at })
}

/// Opens a pool of one connection, because SQLite allows one writer. With several, the waiting ones
/// would sleep while the lock is free.
fn plain(url: &str) -> sqlx::Result<SqlitePool> {
    let options = url
        .parse::<SqliteConnectOptions>()?
        .synchronous(SqliteSynchronous::Full)
        .busy_timeout(BUSY_TIMEOUT);
    let pool = SqlitePoolOptions::new().max_connections(1);
    Ok(pool.test_before_acquire(false).connect_lazy_with(options))
}

/// Returns a function that deletes the undo rows of committed branches.
pub(super) fn finisher(url: &str) -> sqlx::Result<Finisher> {
    let pool = plain(url)?;
    Ok(Box::new(move |branches: Vec<(Xid, u32)>| {
        let key = |(xid, branch): (Xid, u32)| format!("({}, {branch})", xid.as_u64().cast_signed());
        let keys = Vec::from_iter(branches.into_iter().map(key)).join(", ");
        let sql = format!("DELETE FROM undo_log WHERE (xid, branch_id) IN (VALUES {keys})");
        let (delete, pool) = (sqlx::raw_sql(AssertSqlSafe(sql)), pool.clone());
        Box::pin(async move { delete.execute(&pool).await.map(drop) })
    }))
}

async fn run<'e>(job: Job, on: impl Executor<'e, Database = sqlx::Sqlite>) -> sqlx::Result<()> {
    QUESTION_MARKS.query(job).execute(on).await.map(drop)
}

impl Store for Sqlite {
    fn plain(&self, job: Job) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(async move {
            let mut transaction = self.plain.begin_with("BEGIN IMMEDIATE").await?;
            run(job, &mut *transaction).await?;
            transaction.commit().await
        })
    }

    fn branch(&self, job: Job) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(
            self.at
                .run(move |branch| Box::pin(run(job.clone(), branch))),
        )
    }

    fn branch_in(&self, xid: Xid, job: Job) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(async move {
            let mut branch = self.at.begin_in(xid).await?;
            run(job, &mut branch).await?;
            branch.commit().await
        })
    }

    fn by_hand(&self, _: &dyn Registrar, _: Xid, _: i64) -> BoxFuture<'_, anyhow::Result<()>> {
        let why = "the hand-written variant measures round trips, and SQLite has no server";
        Box::pin(ready(Err(anyhow!(why))))
    }

    fn clean_up(&self) -> BoxFuture<'_, sqlx::Result<()>> {
        let clean_up =
            "DELETE FROM undo_log; DELETE FROM deliveries; PRAGMA wal_checkpoint(RESTART)";
        Box::pin(async move { sqlx::raw_sql(clean_up).execute(&self.plain).await.map(drop) })
    }

    fn is_undo_left(&self) -> BoxFuture<'_, sqlx::Result<bool>> {
        Box::pin(sqlx::query_scalar(IS_UNDO_LEFT).fetch_one(&self.plain))
    }

    /// Does nothing. Waiting for the connection to return to its pool matters only for counting
    /// round trips, and SQLite has none.
    fn settled(&self) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.plain.close().await;
            self.at.plain().close().await;
        })
    }
}
