//! Tests fences on PostgreSQL.

use std::time::Duration;

use super::{AtPool, Fixture};
use crate::{
    engine::{
        tables::fence::{Fences as _, promises},
        tests::tcc::SETUP,
    },
    limits,
};

#[tokio::test]
async fn fenced_transactions_force_synchronous_commit_on() {
    let f = Fixture::new(SETUP).await;
    let options: sqlx::postgres::PgConnectOptions = f.url.parse().expect("a URL");
    let pool = AtPool::builder(&f.url)
        .resource("test-db")
        .connect_options(options.options([("synchronous_commit", "off")]))
        .build(f.registrar.clone())
        .expect("a pool");
    let mut tx = pool.begin_step(limits::LOCK_WAIT).await.expect("begins");
    let setting: String = sqlx::query_scalar("SHOW synchronous_commit")
        .fetch_one(&mut tx)
        .await
        .expect("shown");
    assert_eq!(setting, "on");
    AtPool::roll_back(&mut tx).await;
}

#[tokio::test]
async fn query_for_unfinished_3pc_branches_uses_index() {
    let f = Fixture::new(SETUP).await;
    f.execute(
        "INSERT INTO accede_fence (xid, branch_id, status, resource, created, payload)
         SELECT 2000000 + n, 1, 1, 'account.pay', now(), 'x' FROM generate_series(1, 5000) n;
         ANALYZE accede_fence",
    )
    .await;
    let plan: Vec<String> = sqlx::query_scalar(sqlx::AssertSqlSafe(format!(
        "EXPLAIN {}",
        promises::<sqlx::Postgres>("account.pay", Duration::from_secs(10), 100)
    )))
    .fetch_all(f.pool.plain())
    .await
    .expect("a plan");
    let plan = plan.join("\n");
    assert!(plan.contains("using accede_fence_open"), "{plan}");
}
