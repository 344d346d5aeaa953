//! Tests pools that require a global transaction for writes.

use futures_util::TryStreamExt as _;
use sqlx::{AssertSqlSafe, Execute, Executor, Postgres};

use super::{Fixture, inside, xid};
use crate::{
    Error, global_lock,
    message::{Message, Publish as _},
};

const STOCK: &str = "
CREATE TABLE stock (product bigint PRIMARY KEY, count bigint NOT NULL);
INSERT INTO stock VALUES (1, 10), (2, 20);
CREATE TABLE heap (note text);
CREATE SEQUENCE numbers;
CREATE FUNCTION take() RETURNS bigint LANGUAGE sql AS
  'UPDATE stock SET count = count - 1 WHERE product = 1 RETURNING count';
CREATE FUNCTION wipe() RETURNS void LANGUAGE sql AS 'TRUNCATE stock';
CREATE FUNCTION look() RETURNS bigint LANGUAGE sql AS 'SELECT count FROM stock WHERE product = 1';";

const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";

/// Statements that write in various ways.
const WRITES: &[&str] = &[
    TAKE,
    "INSERT INTO heap VALUES ('x')",
    "DELETE FROM stock RETURNING product",
    "WITH gone AS (DELETE FROM stock RETURNING 1) SELECT * FROM gone",
    "SELECT take()",
    "TRUNCATE stock",
    "DROP TABLE stock",
    "ALTER TABLE stock DROP COLUMN count",
    "SELECT wipe()",
    "DO $$ BEGIN TRUNCATE stock; END $$",
    "CREATE TABLE more ()",
    "SELECT * FROM stock FOR UPDATE",
];

/// Read-only statements, including some that AT would refuse in a branch.
const READS: &[&str] = &[
    "SELECT count FROM stock WHERE product = 1",
    "SELECT look()",
    "TABLE stock",
    "SHOW work_mem",
    "EXPLAIN ANALYZE SELECT * FROM stock",
];

async fn strict() -> Fixture {
    Fixture::with(STOCK, |builder| builder.require_transaction()).await
}

fn is_refused(error: &sqlx::Error, sql: &str) {
    let own = Error::from_sqlx(error);
    let is_named = matches!(own, Some(Error::WriteOutsideTransaction { resource, .. }) if **resource == *"test-db");
    assert!(is_named, "{sql}: {error}");
    assert!(!crate::is_retryable(error), "{sql}");
}

async fn run<'e, 'c: 'e>(
    executor: impl Executor<'c, Database = Postgres> + 'e,
    sql: impl Execute<'e, Postgres> + 'e,
) -> Result<usize, sqlx::Error> {
    let steps: Vec<_> = executor.fetch_many(sql).try_collect().await?;
    Ok(steps.len())
}

#[tokio::test]
async fn writes_on_pool_are_refused_outside_global_transaction() {
    let f = strict().await;
    let before = f.dump("stock").await;
    // A write in a multi-statement text, and a command that cannot run in a transaction.
    let texts = [
        "SELECT 1; DELETE FROM stock",
        "CREATE TEMP TABLE fresh (); TRUNCATE stock",
        "VACUUM stock",
    ];
    for &sql in WRITES.iter().chain(&texts) {
        let error = run(&f.pool, sqlx::raw_sql(sql)).await.expect_err(sql);
        is_refused(&error, sql);
    }
    for &sql in WRITES {
        let error = run(&f.pool, sqlx::query(sql)).await.expect_err(sql);
        is_refused(&error, sql);
    }
    for &sql in READS {
        run(&f.pool, sqlx::query(sql)).await.expect(sql);
        run(&f.pool, sqlx::raw_sql(sql)).await.expect(sql);
    }
    let unknown = run(&f.pool, sqlx::query("SELECT * FROM unknown")).await;
    let unknown = unknown.expect_err("the table does not exist");
    assert_eq!(crate::error::sql_state(&unknown).as_deref(), Some("42P01"));
    assert_eq!(f.dump("stock").await, before);
    assert!(f.registrar.events().is_empty());
}

#[tokio::test]
async fn local_transactions_are_read_only_outside_global_transaction() {
    let f = strict().await;
    let before = f.dump("stock").await;
    for &sql in WRITES {
        let mut tx = f.pool.begin().await.expect("begins");
        for &sql in READS {
            run(&mut tx, sqlx::query(sql)).await.expect(sql);
        }
        let error = run(&mut tx, sqlx::query(sql)).await.expect_err(sql);
        is_refused(&error, sql);
        tx.rollback().await.expect("rolls back");

        let mut tx = f.pool.xa().begin().await.expect("begins");
        for &sql in READS {
            run(&mut tx, sqlx::query(sql)).await.expect(sql);
        }
        let error = run(&mut tx, sqlx::query(sql)).await.expect_err(sql);
        is_refused(&error, sql);
        tx.rollback().await.expect("rolls back");

        let mut tx = f.pool.xa().begin_beside_at().await.expect("begins");
        let mut part = tx.begin().await.expect("a savepoint");
        let error = run(&mut part, sqlx::query(sql)).await.expect_err(sql);
        is_refused(&error, sql);
    }
    let ran = f.pool.run(|tx| {
        Box::pin(async move {
            sqlx::query(TAKE).execute(tx).await?;
            Ok::<_, sqlx::Error>(())
        })
    });
    is_refused(&ran.await.expect_err("refused"), "run");
    let mut tx = f.pool.begin().await.expect("begins");
    run(&mut tx, sqlx::query(READS[0])).await.expect("reads");
    tx.commit().await.expect("commits");
    assert_eq!(f.dump("stock").await, before);
    // The connections have not been left read-only.
    f.execute(TAKE).await;
}

#[tokio::test]
async fn refusal_names_the_table_and_the_remedy() {
    let f = strict().await;
    let message = || Message::json("stock.taken", &1).expect("a message");
    let mut tx = f.pool.begin().await.expect("begins");
    let mut xa = f.pool.xa().begin().await.expect("begins");
    let refused = [
        ("stock", run(&f.pool, "TRUNCATE stock").await.err()),
        ("accede_outbox", tx.publish(message()).await.err()),
        ("accede_outbox", xa.publish(message()).await.err()),
        ("accede_lease", tx.fence("job", 1).await.err()),
        ("heap", tx.copy_in_raw("COPY heap FROM STDIN").await.err()),
    ];
    for (table, error) in refused {
        let error = error.expect(table);
        is_refused(&error, table);
        for words in [
            format!("the table {table} in test-db").as_str(),
            "`carry`",
            "`job`",
        ] {
            assert!(error.to_string().contains(words), "{error}");
        }
    }
}

#[tokio::test]
async fn pool_requiring_global_transaction_lets_branches_and_explicit_local_transactions_write() {
    let f = strict().await;
    let take = || sqlx::query(AssertSqlSafe(TAKE));
    inside(xid(1), take().execute(&f.pool))
        .await
        .expect("a branch");
    f.branch(xid(1), &[TAKE]).await.expect("a branch");
    f.registrar.release();
    let mut tx = crate::job(f.pool.begin()).await.expect("begins");
    tx.fence("job", 1).await.expect("ordinary work may fence");
    tx.commit().await.expect("commits");
    global_lock(take().execute(&f.pool))
        .await
        .expect("a checked write is allowed");
    take()
        .execute(f.pool.plain())
        .await
        .expect("the plain pool may write");
    for mut tx in [
        f.pool.begin_plain().await.expect("begins"),
        f.pool.begin_checked().await.expect("begins"),
    ] {
        take()
            .execute(&mut tx)
            .await
            .expect("an explicitly plain or checked write is allowed");
        tx.commit().await.expect("commits");
    }
    assert_eq!(f.dump("stock").await, ["(1,4)", "(2,20)"]);
}
