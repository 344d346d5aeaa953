//! Work without an XID beside global transactions, and while the coordinator is down.

use std::time::Duration;

use accede::{Accede, AtPool, AtTransaction, client::Options, local, schema, transaction};
use accede_tests::eventually;
use anyhow::Result;
use futures_util::FutureExt as _;
use sqlx::{Executor as _, postgres::PgDatabaseError};

use crate::support::{Coordinator, fresh_database, insert, rooms};

const LOCK_ROWS: &str = "SELECT room FROM booking FOR UPDATE NOWAIT";
const CONNECTIONS: u32 = 4;
const LONG: Duration = Duration::from_secs(3_600);
const SOON: Duration = Duration::from_secs(60);

/// A service with few connections, whose branches never give up during a test.
async fn small_service(coordinator: &Coordinator, acquire_timeout: Duration) -> Result<Accede> {
    let url = fresh_database().await?;
    schema::create(&url).await?;
    let pool = AtPool::builder(&url).max_connections(CONNECTIONS);
    let pool = pool.acquire_timeout(acquire_timeout).lock_wait(LONG);
    let builder = Accede::builder("hotel").postgres(pool);
    Ok(builder.coordinator(coordinator.url()).start().await?)
}

async fn stop(coordinator: Coordinator, accede: &Accede) -> Result<()> {
    drop(coordinator);
    let agent = accede.agent()?;
    let is_down = async || (!agent.status().is_ready()).then_some(());
    eventually("the agent notices the outage", SOON, is_down).await
}

async fn book_in(tx: &mut AtTransaction, room: &str) -> sqlx::Result<()> {
    let insert = sqlx::query("INSERT INTO booking VALUES ($1)").bind(room);
    insert.execute(&mut **tx).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn new_branches_leave_half_of_the_pool_while_the_coordinator_is_down() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let accede = small_service(&coordinator, LONG).await?;
    let pool = accede.pool();
    let xid = accede.client().begin(Options::new("rush")).await?.xid();
    stop(coordinator, &accede).await?;

    let _admitted = [pool.begin_in(xid).await?, pool.begin_in(xid).await?];
    let idle = [pool.plain().acquire().await?, pool.plain().acquire().await?];
    drop(idle);
    let are_idle = async || (pool.num_idle() == 2).then_some(());
    eventually("two connections are idle", SOON, are_idle).await?;
    let mut third = Box::pin(pool.begin_in(xid));
    assert!((&mut third).now_or_never().is_none());
    assert_eq!(pool.num_idle(), 2, "the third queues without a connection");
    local(insert(&pool, "ordinary")).await?;
    assert_eq!(rooms(&pool).await?, ["ordinary"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_work_goes_on_while_earlier_branches_hold_every_connection() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let accede = small_service(&coordinator, LONG).await?;
    let pool = accede.pool();
    let global = accede.client().begin(Options::new("rush")).await?;
    global.scope(insert(&pool, "undecided")).await?;
    let mut branches = Vec::new();
    for room in 0..CONNECTIONS {
        let mut tx = pool.begin_in(global.xid()).await?;
        book_in(&mut tx, &room.to_string()).await?;
        branches.push(tx);
    }
    stop(coordinator, &accede).await?;
    let commits = Vec::from_iter(branches.into_iter().map(|tx| tokio::spawn(tx.commit())));

    local(insert(&pool, "ordinary")).await?;
    assert_eq!(rooms(&pool).await?, ["ordinary", "undecided"]);
    let delete = local(pool.execute("DELETE FROM booking WHERE room = 'undecided'")).await;
    let error = delete.expect_err("only the coordinator knows").to_string();
    assert!(error.contains("the coordinator is unreachable"), "{error}");
    assert!(commits.iter().all(|commit| !commit.is_finished()));
    Ok(())
}

#[tokio::test]
async fn errors_have_the_forms_that_sqlx_gives_them() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let accede = small_service(&coordinator, Duration::from_secs(2)).await?;
    let pool = accede.pool();

    let global = accede.client().begin(Options::new("declined")).await?;
    global.scope(insert(&pool, "sea")).await?;
    let mut tx = local(pool.begin()).await?;
    tx.execute("SELECT * FROM booking").await?;
    global.rollback("declined").await?;
    let is_undone = async || rooms(&pool).await.ok()?.is_empty().then_some(());
    eventually("the booking is undone", SOON, is_undone).await?;
    let conflict = book_in(&mut tx, "sea").await;
    let conflict = conflict.expect_err("it has seen the booking");
    tx.rollback().await?;
    let code = conflict.as_database_error().and_then(|error| error.code());
    assert_eq!(code.as_deref(), Some("40001"), "{conflict}");
    assert!(accede::Error::from(conflict).is_conflict());

    local(insert(&pool, "attic")).await?;
    let mut other = pool.plain().begin().await?;
    other.execute(LOCK_ROWS).await?;
    let locked = local(pool.execute(LOCK_ROWS)).await;
    let locked = locked.expect_err("the other has the row");
    let answer = locked.as_database_error().expect("a database error");
    assert_eq!(answer.downcast_ref::<PgDatabaseError>().code(), "55P03");
    other.rollback().await?;

    let mut aborted = local(pool.begin()).await?;
    aborted.execute("SELECT 1 / 0").await.expect_err("by zero");
    aborted.commit().await?;

    let mut taken = Vec::new();
    for _ in 0..CONNECTIONS {
        taken.push(local(pool.acquire()).await?);
    }
    let exhausted = local(pool.begin()).await;
    assert!(matches!(exhausted, Err(sqlx::Error::PoolTimedOut)));
    taken[0].ping().await?;
    drop(taken);
    pool.close().await;
    assert!(pool.is_closed() && pool.size() == 0);
    Ok(())
}

#[tokio::test]
async fn lock_timeout_ends_the_wait_for_an_undecided_row() -> Result<()> {
    let coordinator = Coordinator::start().await?;
    let accede = small_service(&coordinator, LONG).await?;
    let pool = accede.pool();
    let order = Options::new("order").timeout(LONG);
    let global = accede.client().begin(order).await?;
    global.scope(insert(&pool, "sea")).await?;
    let error = local(pool.execute(LOCK_ROWS)).await.expect_err("undecided");
    let code = error.as_database_error().and_then(|error| error.code());
    assert_eq!(code.as_deref(), Some("55P03"), "{error}");

    // A coordinator that has just started lets no wait time out, so here the agent gives up by itself.
    let mut tx = local(pool.begin()).await?;
    tx.execute("SET LOCAL lock_timeout = '50ms'").await?;
    let lock = tx.execute("SELECT FROM booking WHERE room = 'sea' FOR UPDATE");
    let error = tokio::time::timeout(SOON, lock)
        .await?
        .expect_err("undecided");
    let is_refused = error.to_string().contains("the coordinator refused");
    assert!(is_refused, "{error}");
    Ok(())
}

#[tokio::test]
async fn local_transaction_that_is_older_than_the_global_one_commits_nothing() -> Result<()> {
    /// Ignores the refusal, as a careless service would.
    #[transaction]
    async fn finish_order(mut older: AtTransaction) -> Result<()> {
        book_in(&mut older, "inside").await.expect_err("refused");
        older.commit().await.expect_err("half of it is missing");
        Ok(())
    }
    let coordinator = Coordinator::start().await?;
    let accede = coordinator.service("hotel").await?;
    let pool = accede.pool();
    let mut connection = local(pool.acquire()).await?;
    for mut older in [
        pool.begin_checked().await?,
        pool.begin_plain().await?,
        local(pool.begin()).await?,
        local(pool.begin_with("BEGIN ISOLATION LEVEL SERIALIZABLE")).await?,
    ] {
        book_in(&mut older, "before").await?;
        finish_order(older).await.expect_err("it rolls back");
    }

    let mut older = local(connection.begin()).await?;
    let global = accede.client().begin(Options::new("order")).await?;
    let write = global.scope(older.execute("INSERT INTO booking VALUES ('inside')"));
    write.await.expect_err("refused");
    older.commit().await.expect_err("it can only roll back");
    assert!(rooms(&pool).await?.is_empty());
    Ok(())
}
