//! One process of the shop in Rust. A service runs the statements that each call lists.

use std::{sync::LazyLock, time::Duration};

use accede_rm_agent::{RmAgent, postgres::AtPool, propagate::IncomingXidLayer};
use accede_tm_client::current_xid;
use anyhow::Context as _;
use axum::{Json, Router, routing::post, serve::ListenerExt as _};
use clap::Args;
use sqlx::{
    AssertSqlSafe, Connection as _, PgConnection, PgExecutor, PgPool, postgres::PgPoolOptions,
};
use tokio::net::TcpListener;

use super::{
    front::{self, Failure, INVALID, refused},
    hand_written,
    way::Way,
    workload::{STATEMENTS, Statement, transactions},
};

const CONNECTIONS: u32 = 32;
/// How long a branch waits for a row, as in the example shop.
pub(super) const LOCK_WAIT: Duration = Duration::from_secs(3);
/// How often a local transaction through the proxy is tried after a conflict, as in the library.
const ATTEMPTS: u32 = 8;
/// Escrow bounds so wide that no order has to wait because of them.
const BOUNDS: std::ops::RangeInclusive<i64> = 0..=1_000_000_000_000;

/// The statements, with PostgreSQL's placeholders instead of JDBC's.
static SQL: LazyLock<Vec<String>> = LazyLock::new(|| {
    let numbered = |line: &str| {
        let numbers = 1..=line.matches('?').count();
        numbers.fold(line.to_owned(), |sql, number| {
            sql.replacen('?', &format!("${number}"), 1)
        })
    };
    STATEMENTS.lines().map(numbered).collect()
});

#[derive(Debug, Args)]
pub(crate) struct Options {
    way: Way,
    /// The service to run: front, stock, order or account.
    name: String,
    port: u16,
    /// The address of the coordinator or the decision database.
    decider: String,
    /// For the front end, the URLs of the other services. For any other service, its database's
    /// URL.
    reaches: String,
}

/// Serves requests until the process is killed.
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let Options {
        way,
        name,
        port,
        decider,
        reaches,
    } = options;
    let (routes, _agent) = match way {
        _ if name == "front" => (front::routes(*way, decider, reaches).await?, None),
        Way::Plain | Way::AtProxy | Way::Held => {
            (without_agent(pool().connect(reaches).await?), None)
        }
        Way::XaByHand => (hand_written::routes(reaches).await?, None),
        _ => {
            let (routes, agent) = with_agent(options).await?;
            (routes, Some(agent))
        }
    };
    let listener = TcpListener::bind(("127.0.0.1", *port)).await?;
    let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
    axum::serve(listener, routes).await.context("cannot serve")
}

/// Returns the pool options. Connections are not tested on acquire, because neither the agent nor
/// Java's pool tests a recently used one.
pub(super) fn pool() -> PgPoolOptions {
    PgPoolOptions::new()
        .max_connections(CONNECTIONS)
        .test_before_acquire(false)
}

/// Fails with [`sqlx::Error::RowNotFound`] if a statement finds no row.
pub(super) async fn execute<T>(tx: &mut T, statements: &[Statement]) -> sqlx::Result<()>
where
    for<'t> &'t mut T: PgExecutor<'t>,
{
    for Statement { sql, values, .. } in statements {
        let query = sqlx::query(LazyLock::force(&SQL)[*sql].as_str());
        let query = values.iter().fold(query, |query, value| query.bind(*value));
        if query.execute(&mut *tx).await?.rows_affected() == 0 {
            return Err(sqlx::Error::RowNotFound);
        }
    }
    Ok(())
}

pub(super) fn failure(error: sqlx::Error) -> Failure {
    match error {
        sqlx::Error::RowNotFound => (INVALID, "no such row".to_owned()),
        error => refused(error),
    }
}

/// Serves calls on an ordinary pool. A call with an XID passes it on to the proxy, as a package does.
fn without_agent(pool: PgPool) -> Router {
    let call = move |Json(statements): Json<Vec<Statement>>| async move {
        let mut connection = pool.acquire().await.map_err(failure)?;
        if let Some(xid) = current_xid() {
            let join = sqlx::raw_sql(AssertSqlSafe(format!("SET accede.xid = '{xid}'")));
            join.execute(&mut *connection).await.map_err(failure)?;
        }
        for statements in transactions(&statements) {
            commit(&mut connection, statements).await.map_err(failure)?;
        }
        Ok::<_, Failure>(())
    };
    Router::new().route("/", post(call)).layer(IncomingXidLayer)
}

/// Runs one local transaction, and repeats it after a serialization failure.
async fn commit(connection: &mut PgConnection, statements: &[Statement]) -> sqlx::Result<()> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let mut tx = connection.begin().await?;
        let ended = match execute::<PgConnection>(&mut tx, statements).await {
            Ok(()) => tx.commit().await,
            Err(error) => tx.rollback().await.and(Err(error)),
        };
        match ended {
            Err(sqlx::Error::Database(error))
                if error.code().as_deref() == Some("40001") && attempts < ATTEMPTS => {}
            ended => return ended,
        }
    }
}

/// A handler that runs each local transaction as a branch on this AT or XA pool.
macro_rules! branch_on {
    ($pool:expr) => {{
        let pool = $pool;
        post(move |Json(statements): Json<Vec<Statement>>| async move {
            for statements in transactions(&statements) {
                let branch = pool.run(|tx| {
                    let statements = statements.to_vec();
                    Box::pin(async move { execute(tx, &statements).await })
                });
                branch.await.map_err(failure)?;
            }
            Ok::<_, Failure>(())
        })
    }};
}

async fn with_agent(options: &Options) -> anyhow::Result<(Router, RmAgent)> {
    let pool = AtPool::builder(&options.reaches)
        .max_connections(CONNECTIONS)
        .lock_wait(LOCK_WAIT);
    let pool = match (options.way, options.name.as_str()) {
        (Way::AtEscrow, "stock") => pool.escrow_column("stock", "count", BOUNDS),
        (Way::AtEscrow, "order") => pool.escrow_column("districts", "orders", BOUNDS),
        _ => pool,
    };
    // Several variants share a coordinator, so the resource name must be unique.
    let resource = format!("bench-{}-{:08x}", options.name, rand::random::<u32>());
    let agent = RmAgent::builder(&resource)
        .coordinator(&options.decider)
        .require_transaction();
    let agent = agent.postgres_pool(&resource, pool).start().await?;
    let pool = agent.postgres_pool(&resource)?;
    let call = match options.way {
        Way::Xa | Way::XaCluster => branch_on!(pool.xa()),
        _ => branch_on!(pool),
    };
    Ok((
        Router::new().route("/", call).layer(IncomingXidLayer),
        agent,
    ))
}
