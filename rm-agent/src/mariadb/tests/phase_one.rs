//! Tests a branch up to its local commit.

use sqlx::Row as _;

use super::{Fixture, registrar::Event, server, xid};
use crate::Error;

const STOCK: &str = "
CREATE TABLE stock (product BIGINT PRIMARY KEY, count INT NOT NULL, code VARCHAR(20) UNIQUE,
  changed TIMESTAMP(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE CURRENT_TIMESTAMP(6));
INSERT INTO stock (product, count, code) VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, NULL);
CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY, note VARCHAR(50));
INSERT INTO orders (note) VALUES ('old');";

#[tokio::test]
async fn locking_reads_check_row_locks_with_coordinator() {
    let f = Fixture::new(STOCK).await;
    f.branch(xid(1), &["UPDATE stock SET count = 1 WHERE product = 2"])
        .await
        .expect("commit");
    let mut tx = f.pool.begin_in(xid(2)).await.expect("begin");
    let free = sqlx::query("SELECT product FROM stock ORDER BY product FOR UPDATE SKIP LOCKED")
        .fetch_all(&mut tx)
        .await
        .expect("skipped");
    assert_eq!(free.len(), 2);
    let row = sqlx::query("SELECT count FROM stock WHERE product = ? LOCK IN SHARE MODE")
        .bind(1)
        .fetch_one(&mut tx)
        .await
        .expect("free");
    assert_eq!(row.get::<i32, _>(0), 10);
    let error = sqlx::query("SELECT * FROM stock AS s WHERE s.product = 2 FOR UPDATE NOWAIT")
        .fetch_all(&mut tx)
        .await
        .expect_err("held");
    assert!(
        matches!(Error::from_sqlx(&error), Some(Error::Refused(_))),
        "{error}"
    );
    tx.rollback().await.expect("rollback");
}

#[tokio::test]
async fn primary_key_update_with_surrounding_parameters_is_undone() {
    let f = Fixture::new(STOCK).await;
    let before = f.dump("stock").await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    let done = sqlx::query(
        "UPDATE stock SET count = ?, product = product + ?, code = ? WHERE product > ? ORDER BY product DESC LIMIT ?",
    )
    .bind(7)
    .bind(100)
    .bind("new")
    .bind(1)
    .bind(1)
    .execute(&mut tx)
    .await
    .expect("update");
    assert_eq!(done.rows_affected(), 1);
    tx.commit().await.expect("commit");
    let keys: Vec<i64> = sqlx::query_scalar("SELECT product FROM stock ORDER BY product")
        .fetch_all(f.pool.plain())
        .await
        .expect("readable");
    assert_eq!(keys, [1, 2, 103]);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, before);
}

/// A line comment must not swallow the text that the agent appends to its clause.
#[tokio::test]
async fn statements_with_comments_between_clauses_are_undone() {
    let f = Fixture::new(STOCK).await;
    let before = (f.dump("stock").await, f.dump("orders").await);
    for (number, sql) in [
        "UPDATE stock -- all of it\n SET count = 1 # so much\n WHERE product = 1 -- one\n ORDER BY count -- first\n LIMIT 1 -- end",
        "DELETE FROM stock -- of\n WHERE product = 1 -- one\n RETURNING code -- end",
        "UPDATE stock AS s -- of\n JOIN orders -- and\n SET s.count = 1 -- so\n WHERE product = 1 -- one",
        "INSERT INTO orders (note) VALUES ('x') -- one\n RETURNING id -- end",
        "INSERT INTO stock (product, count) VALUES (1, 1) -- one\n ON DUPLICATE KEY UPDATE -- more\n count = 7 -- end",
        "REPLACE INTO stock (product, count) -- of\n VALUES (1, 1 -- x\n) -- end",
    ]
    .into_iter()
    .filter(|sql| !(server::is_mysql() && sql.contains("RETURNING")))
    .enumerate()
    {
        f.registrar.release();
        let xid = xid(number as u64 + 1);
        f.branch(xid, &[sql]).await.expect(sql);
        let after = (f.dump("stock").await, f.dump("orders").await);
        let changed = |before: &[String], after: &[String]| {
            before.iter().filter(|row| !after.contains(row)).count()
                + after.len().saturating_sub(before.len())
        };
        let changed = changed(&before.0, &after.0) + changed(&before.1, &after.1);
        assert_eq!(changed, 1, "{sql}");
        f.roll_back(xid, 1).await.expect(sql);
    }
    f.registrar.release();
    let mut tx = f.pool.begin_in(xid(99)).await.expect("begin");
    let rows = sqlx::query(
        "SELECT code -- it\n FROM stock -- of\n WHERE product = 1 -- one\n FOR UPDATE -- end",
    )
    .fetch_all(&mut tx)
    .await
    .expect("select");
    assert_eq!(rows.len(), 1);
}

/// The UPDATE must not change a row that another transaction commits after the locking read, at any
/// isolation level.
#[tokio::test]
async fn row_images_are_exact_with_concurrent_writers() {
    for level in ["REPEATABLE READ", "READ COMMITTED"] {
        let f = Fixture::new(
            "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, v INT NOT NULL, w INT NOT NULL);
             INSERT INTO t (v, w) SELECT seq, 0 FROM seq_1_to_20;",
        )
        .await;
        let set = format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}");
        let options = sqlx::mysql::MySqlPoolOptions::new()
            .max_connections(8)
            .after_connect(move |connection, _| {
                let set = set.clone();
                Box::pin(async move {
                    use sqlx::Executor as _;
                    let set = sqlx::raw_sql(sqlx::AssertSqlSafe(set));
                    connection.execute(set).await.map(drop)
                })
            });
        let pool = super::AtPool::builder(&f.url)
            .resource("test-db")
            .pool_options(options)
            .build(f.registrar.clone())
            .expect("a pool");
        let before = f.dump("t").await;
        let mut tasks = Vec::new();
        for number in 1..=4 {
            let pool = pool.clone();
            tasks.push(tokio::spawn(async move {
                for turn in 0..10_u64 {
                    let mut tx = pool
                        .begin_in(xid(number * 100 + turn))
                        .await
                        .expect("begin");
                    let change = if turn % 2 == 0 {
                        "UPDATE t SET v = v + 1, w = w + 1 WHERE v % 2 = 0 AND v < NOW()"
                    } else {
                        "INSERT INTO t (v, w) VALUES (2, 0), (4, 1)"
                    };
                    let ran = sqlx::query(change).execute(&mut tx).await;
                    if ran.is_ok() {
                        let _ = tx.commit().await;
                    }
                }
            }));
        }
        for task in tasks {
            task.await.expect("no panic");
        }
        // Undoing the branches in the reverse order of their commits must restore the original
        // rows.
        let done: Vec<_> = f
            .registrar
            .events()
            .into_iter()
            .filter_map(|event| match event {
                Event::Done(xid, branch) => Some((xid, branch)),
                _ => None,
            })
            .collect();
        assert!(done.len() > 4, "{level}: {done:?}");
        for (xid, branch) in done.into_iter().rev() {
            f.roll_back(xid, branch)
                .await
                .unwrap_or_else(|error| panic!("{level}: {error:?}"));
        }
        assert_eq!(f.dump("t").await, before, "{level}");
    }
}
