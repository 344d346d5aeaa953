//! Tests pools that require a global transaction for writes.

use futures_util::StreamExt as _;
use sqlx::Row as _;

use super::{Fixture, inside, xid};
use crate::{Error, global_lock};

const STOCK: &str = "
CREATE TABLE stock (product INTEGER PRIMARY KEY, count INTEGER NOT NULL);
CREATE TABLE log (text TEXT);
CREATE TRIGGER noted AFTER UPDATE ON stock BEGIN INSERT INTO log VALUES ('taken'); END;
INSERT INTO stock VALUES (1, 100), (2, 100);";

const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";

/// Statements that write rows or the schema, including one that matches no row.
const WRITES: [&str; 12] = [
    TAKE,
    "UPDATE stock SET count = 0 WHERE product = 7",
    "INSERT INTO stock VALUES (3, 1) RETURNING product",
    "WITH all_of_it AS (SELECT product FROM stock) DELETE FROM stock WHERE product IN all_of_it",
    "REPLACE INTO stock VALUES (1, 1)",
    "CREATE TABLE other (a)",
    "CREATE TABLE IF NOT EXISTS other AS SELECT * FROM stock",
    "DROP TABLE stock",
    "ALTER TABLE stock ADD COLUMN a",
    "PRAGMA user_version = 7",
    "-- only a comment
     /* another */ DELETE FROM log",
    "SELECT 1; DELETE FROM stock",
];

async fn strict() -> Fixture {
    Fixture::with(STOCK, |pool| pool.max_connections(1).require_transaction()).await
}

async fn run<'e>(executor: impl sqlx::SqliteExecutor<'e>, sql: &'static str) -> sqlx::Result<u64> {
    let done = sqlx::raw_sql(sql).execute(executor).await?;
    Ok(done.rows_affected())
}

fn assert_refused<T: std::fmt::Debug>(result: sqlx::Result<T>, sql: &str) {
    let error = result.expect_err(sql);
    let Some(Error::WriteOutsideTransaction { resource, .. }) = Error::from_sqlx(&error) else {
        panic!("{sql}: {error:?}");
    };
    assert_eq!(&**resource, "test-db");
}

#[tokio::test]
async fn writes_outside_global_transaction_are_refused() {
    let f = strict().await;
    let before = f.dump("stock").await;
    for sql in WRITES {
        assert_refused(run(&f.pool, sql).await, sql);
        let mut tx = f.pool.begin().await.expect("begin");
        assert_refused(run(&mut tx, sql).await, sql);
        let count: i64 = sqlx::query_scalar("SELECT COUNT(*) FROM stock")
            .fetch_one(&mut tx)
            .await
            .expect("it can still read");
        assert_eq!(count, 2);
        tx.commit().await.expect("nothing was written");
    }
    assert_refused(f.pool.run(|tx| Box::pin(run(tx, TAKE))).await, TAKE);
    assert_eq!(f.dump("stock").await, before);
    assert_eq!(f.number("SELECT COUNT(*) FROM log").await, 0);
    assert_eq!(f.registrar.take_events(), []);
}

#[tokio::test]
async fn reads_and_explicitly_local_writes_are_allowed() {
    let f = strict().await;
    let mut rows = sqlx::query("SELECT product FROM stock WHERE count > ? ORDER BY product")
        .bind(7)
        .fetch(&f.pool);
    let first = rows.next().await.expect("two").expect("readable");
    assert_eq!(first.get::<i64, _>(0), 1);
    // Dropping the stream halfway must free the only connection.
    drop(rows);
    assert_refused(run(&f.pool, TAKE).await, TAKE);

    assert_eq!(run(f.pool.plain(), TAKE).await.expect("plain"), 1);
    let mut tx = f.pool.begin_plain().await.expect("begin");
    run(&mut tx, TAKE).await.expect("plain, too");
    tx.commit().await.expect("commit");
    let mut tx = f.pool.begin_checked().await.expect("begin");
    run(&mut tx, TAKE).await.expect("checked");
    tx.commit().await.expect("commit");
    global_lock(run(&f.pool, TAKE)).await.expect("checked, too");
    inside(xid(1), run(&f.pool, TAKE)).await.expect("a branch");
    assert_eq!(
        f.number("SELECT count FROM stock WHERE product = 1").await,
        95
    );
}

#[tokio::test]
async fn query_only_is_restored_after_being_switched_off() {
    let f = strict().await;
    run(&f.pool, "PRAGMA query_only = OFF").await.expect("runs");
    assert_refused(run(&f.pool, TAKE).await, TAKE);
    let mut tx = f.pool.begin().await.expect("begin");
    run(&mut tx, "PRAGMA query_only = OFF").await.expect("runs");
    drop(tx);
    let mut tx = f.pool.begin().await.expect("begin");
    assert_refused(run(&mut tx, TAKE).await, TAKE);
}
