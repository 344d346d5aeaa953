//! Tests fences on MariaDB.

use std::time::Duration;

use sqlx::Row as _;

use super::{BranchKey, Fixture, xid};
use crate::engine::{
    tables::fence::{Fences, Status, promises},
    tests::tcc::SETUP,
};

#[tokio::test]
async fn query_for_unfinished_3pc_branches_uses_index() {
    let f = Fixture::new(SETUP).await;
    f.execute(
        "INSERT INTO accede_fence (xid, branch_id, status, resource, created, payload)
         SELECT 2000000 + seq, 1, 1, 'account.pay', SYSDATE(6), 'x' FROM seq_1_to_5000;
         ANALYZE TABLE accede_fence",
    )
    .await;
    let promises = promises::<sqlx::MySql>("account.pay", Duration::from_secs(10), 100);
    let plan = sqlx::query(sqlx::AssertSqlSafe(format!("EXPLAIN {promises}")))
        .fetch_one(f.pool.plain())
        .await
        .expect("a plan");
    let index: Option<String> = plan.try_get("key").expect("a column");
    assert_eq!(index.as_deref(), Some("accede_fence_open"));
}

/// After a saga step, the application's next statement on that connection must autocommit as usual.
#[tokio::test]
async fn saga_step_restores_session_settings() {
    let f = Fixture::with("", |builder| builder.max_connections(1)).await;
    let settings = "SELECT CAST(CONCAT(@@autocommit, ' ', @@innodb_lock_wait_timeout) AS CHAR)";
    let read = async || {
        let read = sqlx::query_scalar::<_, String>(settings).fetch_one(f.pool.plain());
        read.await.expect("reads")
    };
    let before = read().await;
    let key = BranchKey {
        xid: xid(1),
        branch: 1,
    };
    let begun = Fences::begin(&f.pool, Duration::from_secs(5)).await;
    let mut tx = begun.expect("begins");
    let claimed = f.pool.claim(&mut tx, key, "step").await;
    assert_eq!(claimed.expect("claimed"), Status::Running);
    let closed = f
        .pool
        .close_fence(&mut tx, key, Some(Status::Confirmed), None)
        .await;
    closed.expect("done");
    drop(tx);
    assert_eq!(read().await, before);
}
