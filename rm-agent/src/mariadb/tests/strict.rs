//! Tests pools that require a global transaction for writes.

use sqlx::{Executor as _, Row as _};

use super::{Fixture, inside, xid};
use crate::{Error, global_lock};

const SETUP: &str = "
CREATE TABLE stock (product INT PRIMARY KEY, count INT NOT NULL);
INSERT INTO stock VALUES (1, 100);
CREATE TABLE notes (id INT) ENGINE = MyISAM;
CREATE VIEW rich AS SELECT * FROM stock WHERE count > 10;
CREATE PROCEDURE looks() SELECT COUNT(*) AS rows_there FROM stock;
CREATE PROCEDURE writes() INSERT INTO stock VALUES (3, 3);
CREATE PROCEDURE commits() BEGIN COMMIT; INSERT INTO stock VALUES (4, 4); END;
CREATE FUNCTION takes() RETURNS INT BEGIN UPDATE stock SET count = 0; RETURN 1; END;";

const WRITES: &[&str] = &[
    "INSERT INTO stock VALUES (2, 2)",
    "UPDATE stock SET count = 1 WHERE product = 99",
    "DELETE FROM stock",
    "REPLACE INTO stock VALUES (1, 2)",
    "INSERT INTO notes VALUES (1)",
    "SELECT takes()",
    "CALL writes()",
    "CALL commits()",
    "PREPARE hidden FROM 'DELETE FROM stock'; EXECUTE hidden",
    "SELECT * FROM stock WHERE product = 1 FOR UPDATE",
    // These statements would commit implicitly.
    "TRUNCATE stock",
    "CREATE TABLE more (id INT)",
    "ALTER TABLE stock ADD COLUMN more INT",
    "DROP TABLE notes",
    "TRUNCATE notes",
    "ALTER TABLE stock DROP COLUMN count",
    "RENAME TABLE stock TO gone",
    "LOCK TABLES stock WRITE",
];

const READS: &[&str] = &[
    "SELECT count FROM stock WHERE product = 1",
    "SELECT count FROM rich",
    "CALL looks()",
    "SHOW TABLES",
    "SELECT count FROM stock LOCK IN SHARE MODE",
];

/// The rows and table names that any of the writes could change.
async fn all(f: &Fixture) -> Vec<String> {
    let mut all = f.dump("stock").await;
    all.extend(f.dump("notes").await);
    let tables = sqlx::query("SHOW TABLES").fetch_all(f.pool.plain()).await;
    let tables = tables.expect("readable");
    all.extend(tables.iter().map(|row| row.get::<String, _>(0)));
    all
}

async fn strict() -> Fixture {
    Fixture::with(SETUP, |builder| builder.require_transaction()).await
}

fn is_refused(error: &sqlx::Error) -> bool {
    matches!(
        Error::from_sqlx(error),
        Some(Error::WriteOutsideTransaction { resource, .. }) if &**resource == "test-db"
    )
}

fn text(sql: &str) -> sqlx::AssertSqlSafe<String> {
    sqlx::AssertSqlSafe(sql.to_owned())
}

#[tokio::test]
async fn writes_outside_global_transaction_are_refused() {
    let f = strict().await;
    let before = all(&f).await;
    for &sql in WRITES {
        let error = f.pool.execute(sqlx::raw_sql(text(sql))).await;
        assert!(is_refused(&error.expect_err(sql)), "{sql}");
        let mut tx = f.pool.begin().await.expect("begins");
        let error = tx.execute(sqlx::raw_sql(text(sql))).await;
        assert!(
            is_refused(&error.expect_err(sql)),
            "{sql}, in a transaction"
        );
        tx.commit().await.expect("it has written nothing");

        let mut tx = f.pool.xa().begin().await.expect("begins");
        let error = tx.execute(sqlx::raw_sql(text(sql))).await;
        assert!(
            is_refused(&error.expect_err(sql)),
            "{sql}, in an XA transaction"
        );
        tx.rollback().await.expect("it has written nothing");
    }
    // A prepared statement stays cached on the connection, and must be refused each time.
    const TAKE: &str = "UPDATE stock SET count = count - ?";
    for _ in 0..2 {
        let error = sqlx::query(TAKE).bind(1).execute(&f.pool).await;
        assert!(is_refused(&error.expect_err("a write")));
        let mut tx = f.pool.begin_plain().await.expect("begins");
        sqlx::query(TAKE)
            .bind(0)
            .execute(&mut tx)
            .await
            .expect("plain");
        tx.rollback().await.expect("rolls back");
    }
    // A query that ends the read-only transaction still cannot write afterward.
    for sql in [
        "SELECT 1; INSERT INTO stock VALUES (5, 5)",
        "COMMIT; INSERT INTO stock VALUES (5, 5)",
        "ANALYZE TABLE stock; INSERT INTO stock VALUES (5, 5)",
        "ROLLBACK; BEGIN; INSERT INTO stock VALUES (5, 5); COMMIT",
    ] {
        let error = f.pool.execute(sqlx::raw_sql(text(sql))).await;
        assert!(is_refused(&error.expect_err(sql)), "{sql}");
    }
    let error = f.pool.run(|tx| {
        Box::pin(async move {
            let mut savepoint = tx.begin().await?;
            sqlx::query(WRITES[0]).execute(&mut savepoint).await?;
            savepoint.commit().await
        })
    });
    assert!(is_refused(&error.await.expect_err("a write")));
    assert_eq!(all(&f).await, before);
}

#[tokio::test]
async fn reads_and_explicitly_local_writes_are_allowed() {
    let f = strict().await;
    for &sql in READS {
        let rows = f.pool.fetch_all(sqlx::raw_sql(text(sql))).await;
        assert!(!rows.expect(sql).is_empty(), "{sql}");
        let mut tx = f.pool.begin().await.expect("begins");
        let rows = tx.fetch_all(sqlx::raw_sql(text(sql))).await;
        assert!(!rows.expect(sql).is_empty(), "{sql}");
        tx.commit().await.expect("commits");
        let mut tx = f.pool.xa().begin().await.expect("begins");
        let rows = tx.fetch_all(sqlx::raw_sql(text(sql))).await;
        assert!(!rows.expect(sql).is_empty(), "{sql}");
        tx.commit().await.expect("commits");
    }
    const TAKE: &str = "UPDATE stock SET count = count - 1";
    // These writes reuse connections that were read-only before.
    for _ in 0..2 {
        let mut tx = f.pool.begin_plain().await.expect("begins");
        sqlx::query(TAKE).execute(&mut tx).await.expect("plain");
        tx.commit().await.expect("commits");
        let mut tx = f.pool.begin_checked().await.expect("begins");
        sqlx::query(TAKE).execute(&mut tx).await.expect("checked");
        tx.commit().await.expect("commits");
        let plain = sqlx::query(TAKE).execute(f.pool.plain()).await;
        plain.expect("sqlx's own pool");
        let checked = global_lock(sqlx::query(TAKE).execute(&f.pool)).await;
        checked.expect("it looks at row locks");
        let mut tx = f.pool.begin().await.expect("begins");
        sqlx::query(READS[0]).execute(&mut tx).await.expect("reads");
        tx.rollback().await.expect("rolls back");
    }
    inside(xid(1), sqlx::query(TAKE).execute(&f.pool))
        .await
        .expect("a branch");
    let count: i32 = sqlx::query_scalar(READS[0])
        .fetch_one(&f.pool)
        .await
        .expect("readable");
    assert_eq!(count, 91);
}
