//! Hand-written two-phase commit for a single front-end service: each service prepares its branch,
//! and the front end stores the decision. After a restart, the front end finishes the branches that
//! were left prepared.

use axum::{
    Json, Router,
    extract::{Path, State},
    routing::{get, post},
};
use futures_util::future::try_join_all;
use reqwest::Client;
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, PgPool, postgres::PgConnectOptions};

use super::{
    front::{Failure, send, unknown},
    service::{LOCK_WAIT, execute, failure, pool},
    workload::Statement,
};

/// The table of commit decisions. An order without a row here is rolled back.
pub(super) const TABLE: &str = "CREATE TABLE committed (id bigint PRIMARY KEY)";
const NO_SUCH_TRANSACTION: &str = "42704";

/// The front end's side of the hand-written two-phase commit, which stores decisions and drives
/// phase two.
pub(super) struct Decisions {
    pool: PgPool,
    client: Client,
    services: Vec<String>,
}

impl Decisions {
    pub(super) async fn recover(
        url: &str,
        client: &Client,
        services: &[String],
    ) -> anyhow::Result<Self> {
        let decisions = Self {
            pool: pool().connect(url).await?,
            client: client.clone(),
            services: services.to_vec(),
        };
        for service in services {
            let prepared: Vec<i64> = client
                .get(format!("{service}/prepared"))
                .send()
                .await?
                .json()
                .await?;
            for id in prepared {
                let stored =
                    sqlx::query_scalar("SELECT EXISTS (SELECT FROM committed WHERE id = $1)");
                let commits = stored.bind(id).fetch_one(&decisions.pool).await?;
                let ended = decisions.end(id, commits).await;
                ended.map_err(|(_, why)| anyhow::anyhow!("cannot recover order {id}: {why}"))?;
            }
        }
        Ok(decisions)
    }

    /// Commits the order if all its branches are prepared, and rolls it back otherwise.
    pub(super) async fn finish(
        &self,
        id: i64,
        prepared: Result<(), Failure>,
    ) -> Result<(), Failure> {
        if prepared.is_ok() {
            let store = sqlx::query("INSERT INTO committed VALUES ($1)").bind(id);
            store.execute(&self.pool).await.map_err(unknown)?;
        }
        self.end(id, prepared.is_ok()).await.and(prepared)
    }

    async fn end(&self, id: i64, commits: bool) -> Result<(), Failure> {
        let end = |service| send(self.client.post(format!("{service}/end/{id}/{commits}")));
        try_join_all(self.services.iter().map(end)).await.map(drop)
    }
}

/// A service's side of the hand-written two-phase commit, which prepares and finishes branches.
#[derive(Clone)]
struct Branches {
    work: PgPool,
    /// A separate pool for phase two, because all connections of the `work` pool may be waiting for
    /// rows that a prepared branch has locked.
    phase_two: PgPool,
    /// The prefix for the names of prepared transactions. They must be unique per server, so they
    /// start with the database's name.
    prefix: String,
}

pub(super) async fn routes(url: &str) -> anyhow::Result<Router> {
    let options: PgConnectOptions = url.parse()?;
    let options = options.options([("lock_timeout", LOCK_WAIT.as_millis())]);
    let branches = Branches {
        prefix: format!("{}-", options.get_database().unwrap_or_default()),
        work: pool().connect_with(options.clone()).await?,
        phase_two: pool().connect_with(options).await?,
    };
    Ok(Router::new()
        .route("/prepare/{id}", post(prepare))
        .route("/end/{id}/{commits}", post(end))
        .route("/prepared", get(prepared))
        .with_state(branches))
}

async fn prepare(
    State(branches): State<Branches>,
    Path(id): Path<i64>,
    Json(statements): Json<Vec<Statement>>,
) -> Result<(), Failure> {
    let mut connection = branches.work.acquire().await.map_err(failure)?;
    connection.execute("BEGIN").await.map_err(failure)?;
    let executed = execute::<PgConnection>(&mut connection, &statements).await;
    let last = match executed {
        Ok(()) => format!("PREPARE TRANSACTION '{}{id}'", branches.prefix),
        Err(_) => "ROLLBACK".to_owned(),
    };
    connection
        .execute(AssertSqlSafe(last))
        .await
        .map_err(unknown)?;
    executed.map_err(failure)
}

async fn end(
    State(branches): State<Branches>,
    Path((id, commits)): Path<(i64, bool)>,
) -> Result<(), Failure> {
    let verb = if commits { "COMMIT" } else { "ROLLBACK" };
    let sql = AssertSqlSafe(format!("{verb} PREPARED '{}{id}'", branches.prefix));
    match branches.phase_two.execute(sql).await {
        // The branch was never prepared, or was already finished before a restart.
        Err(sqlx::Error::Database(error))
            if error.code().as_deref() == Some(NO_SUCH_TRANSACTION) =>
        {
            Ok(())
        }
        ended => ended.map(drop).map_err(unknown),
    }
}

async fn prepared(State(branches): State<Branches>) -> Result<Json<Vec<i64>>, Failure> {
    let ids = "SELECT substr(gid, length($1) + 1)::bigint FROM pg_prepared_xacts WHERE starts_with(gid, $1)";
    let ids = sqlx::query_scalar(ids).bind(&branches.prefix);
    ids.fetch_all(&branches.phase_two)
        .await
        .map(Json)
        .map_err(unknown)
}

#[cfg(test)]
mod tests {
    use accede_test_servers::postgres::database;

    use super::*;
    use crate::orders::{books, front};

    #[tokio::test]
    async fn recovery_commits_only_prepared_orders_with_a_stored_decision() -> anyhow::Result<()> {
        let url = database().await;
        let (pool, [.., accounts]) = (PgPool::connect(&url).await?, books::tables());
        pool.execute(AssertSqlSafe(format!(
            "{accounts} {TABLE}; INSERT INTO committed VALUES (1)"
        )))
        .await?;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let (service, client) = (
            format!("http://{}", listener.local_addr()?),
            front::client()?,
        );
        tokio::spawn(axum::serve(listener, routes(&url).await?).into_future());
        for id in [1, 2] {
            let debit = [Statement {
                commits: false,
                sql: 5,
                values: vec![100, id],
            }];
            let prepare = client.post(format!("{service}/prepare/{id}")).json(&debit);
            assert_eq!(send(prepare).await, Ok(()));
        }

        Decisions::recover(&url, &client, std::slice::from_ref(&service)).await?;

        let debited =
            "SELECT user_id FROM accounts WHERE balance < (SELECT max(balance) FROM accounts)";
        let debited: Vec<i64> = sqlx::query_scalar(debited).fetch_all(&pool).await?;
        assert_eq!(debited, [1]);
        let left = client.get(format!("{service}/prepared")).send().await?;
        assert_eq!(left.text().await?, "[]");
        Ok(())
    }
}
