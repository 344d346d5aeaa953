//! Runs the benchmark's statements on PostgreSQL.

use std::sync::Arc;

use accede_proto::Xid;
use accede_rm_agent::{AtPool, Registrar, RmAgent, RmAgentBuilder};
use futures_util::future::BoxFuture;
use sqlx::{Executor, PgPool};

use super::{
    Job, RESOURCE, Store,
    servers::{ByHand, plain, until_idle},
    statements::{IS_UNDO_LEFT, NUMBERED},
};
use crate::at::local::Finisher;

pub(super) struct Postgres {
    plain: PgPool,
    at: AtPool,
}

pub(super) async fn with_agent(
    agent: RmAgentBuilder,
    url: &str,
    connections: u32,
) -> anyhow::Result<(RmAgent, Arc<dyn Store>)> {
    let pool = AtPool::builder(url).max_connections(connections);
    let agent = agent.postgres_pool(RESOURCE, pool).start().await?;
    let store = Postgres {
        plain: plain(url, connections)?,
        at: agent.postgres_pool(RESOURCE)?,
    };
    Ok((agent, Arc::new(store)))
}

pub(super) fn local(
    registrar: Arc<dyn Registrar>,
    url: &str,
    connections: u32,
) -> anyhow::Result<Postgres> {
    let pool = AtPool::builder(url).resource(RESOURCE);
    Ok(Postgres {
        plain: plain(url, connections)?,
        at: pool.max_connections(connections).build(registrar)?,
    })
}

/// Returns a function that deletes the undo rows of committed branches.
pub(super) fn finisher(url: &str) -> sqlx::Result<Finisher> {
    let pool: PgPool = plain(url, 1)?;
    Ok(Box::new(move |branches: Vec<(Xid, u32)>| {
        let pool = pool.clone();
        Box::pin(async move {
            let (xids, numbers): (Vec<i64>, Vec<i32>) = branches
                .into_iter()
                .map(|(xid, branch)| (xid.as_u64().cast_signed(), branch.cast_signed()))
                .unzip();
            sqlx::query(
                "DELETE FROM undo_log u USING unnest($1::bigint[], $2::integer[]) AS k(xid, branch_id)
                 WHERE u.xid = k.xid AND u.branch_id = k.branch_id",
            )
            .bind(xids)
            .bind(numbers)
            .execute(&pool)
            .await
            .map(drop)
        })
    }))
}

async fn run<'e>(job: Job, on: impl Executor<'e, Database = sqlx::Postgres>) -> sqlx::Result<()> {
    NUMBERED.query(job).execute(on).await.map(drop)
}

impl Store for Postgres {
    fn plain(&self, job: Job) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(async move {
            let mut transaction = self.plain.begin().await?;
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

    fn by_hand<'a>(
        &'a self,
        registrar: &'a dyn Registrar,
        xid: Xid,
        product: i64,
    ) -> BoxFuture<'a, anyhow::Result<()>> {
        let sql = ByHand {
            lock: "SELECT * FROM stock WHERE product = $1 FOR UPDATE",
            update: &NUMBERED,
            read: "SELECT * FROM stock WHERE product = $1",
            insert_undo:
                "INSERT INTO undo_log (xid, branch_id, rollback_info, log_status, log_created)
                 VALUES ($1, $2, $3, 0, now())",
        };
        sql.run(&self.plain, registrar, xid, product)
    }

    fn clean_up(&self) -> BoxFuture<'_, sqlx::Result<()>> {
        Box::pin(async move {
            for statement in [
                // The remaining undo rows are markers of branches that were rolled back.
                "TRUNCATE undo_log, deliveries",
                "VACUUM stock",
                "CHECKPOINT",
            ] {
                sqlx::raw_sql(statement).execute(&self.plain).await?;
            }
            Ok(())
        })
    }

    fn is_undo_left(&self) -> BoxFuture<'_, sqlx::Result<bool>> {
        Box::pin(sqlx::query_scalar(IS_UNDO_LEFT).fetch_one(&self.plain))
    }

    fn settled(&self) -> BoxFuture<'_, ()> {
        Box::pin(until_idle([&self.plain, self.at.plain()]))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.plain.close().await;
            self.at.plain().close().await;
        })
    }
}
