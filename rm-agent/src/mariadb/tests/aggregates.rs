//! Tests locking reads that aggregate their rows, or lock them in a subquery.

use std::time::Duration;

use accede_test_servers::mariadb as server;
use sqlx::{AssertSqlSafe, Executor as _, Row as _, mysql::MySqlPoolOptions};

use super::{AtPool, Fixture, is_held, xid};
use crate::limits::MAX_ROWS_PER_BRANCH;

const SCHEMA: &str = "
CREATE TABLE entry (id INT PRIMARY KEY, account INT, amount INT, KEY (account));
INSERT INTO entry VALUES (1, 1, 10), (2, 1, 20), (3, 2, 30), (4, 2, 40), (5, 3, 50), (6, 4, 60);
CREATE TABLE account (name VARCHAR(9) PRIMARY KEY, number INT);
INSERT INTO account VALUES ('a', 1), ('b', 2), ('c', 3)";

/// The first column of a locking read's first row, or `None` if it has to wait for a row lock.
async fn read(pool: &AtPool, sql: &str, values: &[i32]) -> Option<i64> {
    let mut tx = pool.begin_in(xid(2)).await.expect("begin");
    let text = AssertSqlSafe(sql.to_owned());
    let rows = if values.is_empty() {
        tx.fetch_all(sqlx::raw_sql(text)).await
    } else {
        let query = values.iter().fold(sqlx::query(text), |q, v| q.bind(v));
        query.fetch_all(&mut tx).await
    };
    tx.rollback().await.expect("rollback");
    match rows {
        Ok(rows) => {
            assert_eq!(rows[0].len(), 1, "{sql}");
            Some(rows[0].get_unchecked(0))
        }
        error => {
            assert!(is_held(error, sql));
            None
        }
    }
}

#[tokio::test]
async fn aggregating_read_waits_for_the_rows_that_its_result_depends_on() {
    let f = Fixture::new(SCHEMA).await;
    let changes = [
        "UPDATE entry SET amount = 0 WHERE id = 4",
        "DELETE FROM entry WHERE id = 6",
        "UPDATE account SET number = 3 WHERE name = 'A'",
    ];
    f.branch(xid(1), &changes).await.expect("it runs");
    let join = "SELECT COUNT(*) FROM entry JOIN account ON number = account";
    let (settled, undecided) = (
        format!("{join} WHERE id = 3 {{}}"),
        format!("{join} WHERE id = 5 {{}}"),
    );
    for (query, values, expected) in [
        ("SELECT MAX(id) FROM entry {}", &[][..], Some(5)),
        (
            "SELECT COALESCE(MAX(e.id), 0) + 1 AS next FROM entry e {}",
            &[],
            Some(6),
        ),
        ("SELECT MAX(id) FROM entry WHERE account = ? {}", &[2], None),
        (
            "SELECT MIN(id) FROM entry WHERE account = ? {}",
            &[2],
            Some(3),
        ),
        // The undo would raise the amount of row 4.
        (
            "SELECT MAX(amount) FROM entry WHERE account = 2 {}",
            &[],
            None,
        ),
        (
            "SELECT MIN(id) + COUNT(*) FROM entry WHERE account = 2 {}",
            &[],
            None,
        ),
        ("SELECT COUNT(*) FROM entry {}", &[], None),
        (
            "SELECT COUNT(*) FROM entry WHERE account = 1 -- c\n {}",
            &[],
            Some(2),
        ),
        ("SELECT COUNT(*) FROM entry WHERE id = ? {}", &[6], None),
        (
            "SELECT COUNT(*) FROM entry WHERE id IN (1, 6) {}",
            &[],
            None,
        ),
        (
            "SELECT COUNT(*) FROM entry WHERE id IN (1, 7) {}",
            &[],
            Some(1),
        ),
        (
            "SELECT DISTINCT account FROM entry WHERE id < 4 ORDER BY 1 DESC {}",
            &[],
            Some(2),
        ),
        (
            "SELECT DISTINCT account FROM entry WHERE id < 5 {}",
            &[],
            None,
        ),
        (
            "SELECT COUNT(NULLIF(id, ?)) FROM entry WHERE account = ? GROUP BY account HAVING SUM(amount) > ? LIMIT ? {}",
            &[2, 1, 5, 9],
            Some(1),
        ),
        // The group of row 4 is left out only because of the undecided amount.
        (
            "SELECT account FROM entry GROUP BY account HAVING SUM(amount) > 40 {}",
            &[],
            None,
        ),
        (&settled, &[], Some(1)),
        (&undecided, &[], None),
        (
            "SELECT EXISTS (SELECT 1 FROM entry WHERE account = ? {}) AS e",
            &[1],
            Some(1),
        ),
        (
            "SELECT EXISTS (SELECT * FROM entry WHERE id = 4 {})",
            &[],
            None,
        ),
        (
            "SELECT EXISTS (SELECT * FROM entry WHERE id = ? {})",
            &[6],
            None,
        ),
        (
            "SELECT EXISTS (SELECT * FROM entry WHERE id = 7 {})",
            &[],
            Some(0),
        ),
        (
            "SELECT COUNT(NULLIF(i, ?)) FROM (SELECT id AS i FROM entry WHERE account = ? {}) AS t WHERE i > ?",
            &[2, 1, 0],
            Some(1),
        ),
        (
            "SELECT COUNT(*) FROM (SELECT id FROM entry WHERE account = 2 {}) AS t",
            &[],
            None,
        ),
    ] {
        for lock in ["FOR UPDATE", "LOCK IN SHARE MODE", "FOR UPDATE NOWAIT"] {
            let sql = query.replace("{}", lock);
            assert_eq!(read(&f.pool, &sql, values).await, expected, "{sql}");
        }
    }
}

#[tokio::test]
async fn aggregate_in_a_subquery_does_not_lock_the_rows_beyond_the_limit() {
    let f = Fixture::new(SCHEMA).await;
    let last = "UPDATE entry SET amount = 0 WHERE id = 6";
    f.branch(xid(1), &[last]).await.expect("it runs");
    let first = "SELECT (SELECT COUNT(*) FROM account) FROM entry ORDER BY id LIMIT 1 FOR UPDATE";
    f.branch(xid(2), &[first]).await.expect("its row is free");
}

#[tokio::test]
async fn largest_key_and_exists_need_one_row_of_a_large_table() {
    let f = Fixture::new("CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1)").await;
    let mut rows = 1;
    while rows <= MAX_ROWS_PER_BRANCH {
        f.execute(&format!("INSERT INTO t SELECT id + {rows} FROM t"))
            .await;
        rows *= 2;
    }
    let largest = read(&f.pool, "SELECT MAX(id) FROM t FOR UPDATE", &[]).await;
    assert_eq!(largest, Some(rows as i64));
    let exists = read(&f.pool, "SELECT EXISTS (SELECT 1 FROM t FOR UPDATE)", &[]).await;
    assert_eq!(exists, Some(1));
    let count = f
        .branch(xid(1), &["SELECT COUNT(*) FROM t FOR UPDATE"])
        .await;
    let error = count.expect_err("too many row locks").to_string();
    assert!(error.contains("number of rows"), "{error}");
}

/// 1. The first query for the keys waits for row 6, which a plain session has locked.
/// 2. Another branch inserts a row where that query has already looked.
/// 3. The user's statement sees the new row.
#[tokio::test]
async fn row_inserted_during_aggregating_read_at_read_committed_is_checked() {
    const WAITING: &str = "SELECT COUNT(*) FROM information_schema.INNODB_TRX \
                           WHERE trx_state = 'LOCK WAIT' AND trx_query LIKE '%racing%'";
    // On the shared server, other tests could keep `INNODB_TRX` from ever being refreshed.
    let own = server::start();
    for (aggregate, id) in [("COUNT(*)", 0), ("MAX(id)", 9)] {
        let url = server::database_on(&own.base_url).await;
        let f = Fixture::at(url, SCHEMA, |builder| builder).await;
        let options = MySqlPoolOptions::new().after_connect(|connection, _| {
            let set = "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";
            Box::pin(async move { connection.execute(set).await.map(drop) })
        });
        let pool: AtPool = f.another(&f.url, |builder| {
            builder
                .pool_options(options)
                .lock_wait(Duration::from_secs(20))
        });
        let mut holder = f.pool.plain().begin().await.expect("begin");
        let hold = holder.execute("SELECT id FROM entry WHERE id = 6 FOR UPDATE");
        hold.await.expect("locked");
        let sql = format!("SELECT {aggregate} FROM entry racing FORCE INDEX (PRIMARY) FOR UPDATE");
        let insert = async {
            while f.number(WAITING).await == 0 {
                // The server refreshes that table only after 100 ms without a read.
                tokio::time::sleep(Duration::from_millis(150)).await;
            }
            let insert = format!("INSERT INTO entry VALUES ({id}, 1, 1)");
            f.branch(xid(1), &[&insert]).await.expect("it runs");
            holder.rollback().await.expect("rollback");
        };
        let (result, ()) = tokio::join!(read(&pool, &sql, &[]), insert);
        assert_eq!(result, None, "{sql}");
    }
}
