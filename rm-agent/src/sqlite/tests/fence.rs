//! Tests fences on SQLite.

use std::time::Duration;

use sqlx::{
    Sqlite,
    sqlite::{SqliteConnectOptions, SqliteSynchronous},
};

use super::{AtPool, Fixture};
use crate::engine::{
    tables::fence::{FencedTransaction, Fences, promises},
    tests::tcc::SETUP,
};

/// Work that is reported as done must survive a crash, even if the application's own connections
/// use a weaker `synchronous` setting.
#[tokio::test]
async fn fenced_transactions_use_synchronous_full_regardless_of_pool() {
    let f = Fixture::new(SETUP).await;
    let options: SqliteConnectOptions = f.url.parse().expect("a URL");
    let pool = AtPool::builder(&f.url)
        .resource("test-db")
        .connect_options(options.synchronous(SqliteSynchronous::Normal))
        .build(f.registrar.clone())
        .expect("a pool");
    let lock_wait = Duration::from_secs(5);
    assert_durable(Fences::begin(&pool, lock_wait).await.expect("begins")).await;
    assert_durable(Fences::begin_step(&pool, lock_wait).await.expect("begins")).await;
}

async fn assert_durable(mut tx: FencedTransaction<Sqlite>) {
    let full: i64 = sqlx::query_scalar("PRAGMA synchronous")
        .fetch_one(&mut tx)
        .await
        .expect("read");
    assert_eq!(full, 2);
    AtPool::roll_back(&mut tx).await;
}

#[tokio::test]
async fn query_for_unfinished_3pc_branches_uses_index() {
    let f = Fixture::new(SETUP).await;
    let promises = promises::<Sqlite>("account.pay", Duration::from_secs(10), 100);
    let plan = format!("EXPLAIN QUERY PLAN {promises}");
    let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sqlx::AssertSqlSafe(plan))
        .fetch_all(f.pool.phase_two())
        .await
        .expect("a plan");
    let [(.., step)] = &plan[..] else {
        panic!("one step, nothing is sorted: {plan:?}");
    };
    assert!(
        step.contains("USING INDEX accede_fence_open (resource=?"),
        "{step}"
    );
}
