//! Tests idioms from MariaDB's manual, and statements that its driver needs.

use futures_util::FutureExt as _;

use super::{Fixture, server::is_mysql, xid};
use crate::mariadb::AtTransaction;

/// "Get or create": the last insert id is the row's key, whether the row is new or already existed.
#[tokio::test]
async fn upsert_reports_key_of_conflicting_row_as_last_insert_id() {
    let f = Fixture::new(
        "CREATE TABLE tag (id INT PRIMARY KEY AUTO_INCREMENT, name VARCHAR(20) UNIQUE, n INT DEFAULT 0);
         INSERT INTO tag (id, name) VALUES (7, 'a')",
    )
    .await;
    let before = f.dump("tag").await;
    let get = "INSERT INTO tag (name) VALUES (?) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id)";
    let count = "INSERT INTO tag (name) VALUES (?) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id), n = n + 1";
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    let mut keys = Vec::new();
    for (sql, name) in [(get, "a"), (get, "b"), (get, "b"), (count, "a")] {
        let done = sqlx::query(sql).bind(name).execute(&mut tx).await;
        keys.push(done.expect(sql).last_insert_id());
    }
    assert_eq!([keys[0], keys[3]], [7, 7]);
    assert!(keys[1] > 7 && keys[1] == keys[2], "{keys:?}");
    tx.commit().await.expect("commit");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("tag").await, before);
}

/// Several values are the key of the row 7, which the undo must not take for a new row.
#[tokio::test]
async fn last_insert_id_with_a_value_is_reported_as_without_the_agent() {
    let f = Fixture::new(
        "CREATE TABLE seq (name VARCHAR(9) PRIMARY KEY, v INT);
         CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, name VARCHAR(9) UNIQUE, v INT);
         INSERT INTO t VALUES (1, 'a', 5), (7, 'other', 0)",
    )
    .await;
    let before = (f.dump("seq").await, f.dump("t").await);
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    let next = "v = LAST_INSERT_ID(v + 1)";
    // The last two numbers are the id in the result, and the session's id afterward.
    for (rows, assignment, reported, kept) in [
        ("seq VALUES ('a', LAST_INSERT_ID(1))", next, 1_u64, 1_u64),
        ("seq VALUES ('a', 1)", "v = LAST_INSERT_ID(v + 10)", 11, 11),
        ("seq VALUES ('b', 1)", next, 0, 11),
        (
            "seq VALUES ('b', 1), ('b', 1)",
            "v = LAST_INSERT_ID(v) + 1",
            2,
            2,
        ),
        ("seq VALUES ('b', 1)", "v = LAST_INSERT_ID(0)", 0, 0),
        ("t (name) VALUES ('b'), ('a')", next, 8, 8),
        ("t (name) VALUES ('a')", next, 7, 7),
        ("t VALUES (3, 'c', LAST_INSERT_ID(7))", next, 7, 7),
        ("t VALUES (1, 'a', 0), (4, 'd', 0)", next, 8, 8),
        (
            "t VALUES (1, 'a', 0), (5, 'e', 0)",
            "id = LAST_INSERT_ID(id)",
            1,
            1,
        ),
    ] {
        let sql = format!("INSERT INTO {rows} ON DUPLICATE KEY UPDATE {assignment}");
        let done = sqlx::query(sqlx::AssertSqlSafe(sql.clone()))
            .execute(&mut tx)
            .await;
        assert_eq!(done.expect(&sql).last_insert_id(), reported, "{sql}");
        let id: u64 = sqlx::query_scalar("SELECT CAST(LAST_INSERT_ID() AS UNSIGNED)")
            .fetch_one(&mut tx)
            .await
            .expect("readable");
        assert_eq!(id, kept, "{sql}");
    }
    tx.commit().await.expect("commit");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!((f.dump("seq").await, f.dump("t").await), before);
}

#[tokio::test]
async fn allowed_last_insert_id_in_a_row_is_not_taken_for_its_key() {
    let f = Fixture::with(
        "CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, v INT); INSERT INTO t VALUES (7, 0)",
        |builder| builder.allow_function("last_insert_id"),
    )
    .await;
    let before = f.dump("t").await;
    let sql = "INSERT INTO t VALUES (3, LAST_INSERT_ID(7))";
    f.branch(xid(1), &[sql]).await.expect("inserted");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("t").await, before);
}

#[tokio::test]
async fn last_insert_id_that_the_agent_cannot_follow_is_refused() {
    let f = Fixture::new("CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, v INT)").await;
    let sql = "INSERT INTO t VALUES (1, 1) ON DUPLICATE KEY UPDATE v = IF(v, LAST_INSERT_ID(v), 0)";
    let error = f.branch(xid(1), &[sql]).await.expect_err(sql);
    assert!(
        error.to_string().contains("sets the last insert id"),
        "{error}"
    );
    if is_mysql() {
        let sql = "INSERT INTO t VALUES (1, 1), (NULL, 1) ON DUPLICATE KEY UPDATE v = LAST_INSERT_ID(v + 1)";
        let error = f.branch(xid(2), &[sql]).await.expect_err(sql);
        assert!(error.to_string().contains("hides whether"), "{error}");
    }
}

#[tokio::test]
async fn numbers_that_json_functions_have_written_are_undone() {
    let f = Fixture::new("CREATE TABLE t (id INT PRIMARY KEY, j JSON)").await;
    let statements = [
        "INSERT INTO t VALUES (1, JSON_OBJECT('lat', -9.091608338027143e0))",
        "UPDATE t SET j = JSON_SET(j, '$.price', 19.90)",
        "UPDATE t SET j = JSON_SET(j, '$.count', 2)",
        "DELETE FROM t",
    ];
    for sql in statements {
        f.branch(xid(1), &[sql]).await.expect(sql);
    }
    for branch in (1..=4).rev() {
        f.roll_back(xid(1), branch).await.expect("undone");
    }
    assert_eq!(f.number("SELECT COUNT(*) FROM t").await, 0);
}

#[tokio::test]
async fn computed_key_is_stored_as_without_the_agent() {
    let f = Fixture::new("CREATE TABLE t (id BIGINT PRIMARY KEY)").await;
    let insert = "INSERT INTO t VALUES (0x37), (DATE('2026-01-02')), (CONCAT(9007199254740, 993))";
    f.branch(xid(1), &[insert]).await.expect("inserted");
    let found = "SELECT COUNT(*) FROM t WHERE id IN (55, 20260102, 9007199254740993)";
    assert_eq!(f.number(found).await, 3);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.number("SELECT COUNT(*) FROM t").await, 0);
}

async fn session(tx: &mut AtTransaction) -> i64 {
    sqlx::query_scalar("SELECT CAST(CONNECTION_ID() AS SIGNED)")
        .fetch_one(tx)
        .await
        .expect("readable")
}

/// The driver may have lost its position in an unread response, and would panic if the connection
/// were reused.
#[tokio::test]
async fn connection_with_unread_response_is_closed() {
    let f = Fixture::with("CREATE TABLE t (id INT PRIMARY KEY)", |builder| {
        builder.max_connections(1)
    })
    .await;
    for (sql, in_branch) in [
        ("SELECT SLEEP(1)", false),
        ("SELECT 1", true),
        ("INSERT INTO t VALUES (1)", true),
    ] {
        for rolls_back in [false, true] {
            let begin = async || {
                if in_branch {
                    f.pool.begin_in(xid(1)).await.expect("begin")
                } else {
                    f.pool.begin_plain().await.expect("begin")
                }
            };
            let mut tx = begin().await;
            let first = session(&mut tx).await;
            let cut = sqlx::query(sql).execute(&mut tx).now_or_never();
            // On a busy machine, a quick statement may complete on its first poll.
            if cut.is_some() {
                assert!(in_branch, "it sleeps");
                tx.rollback().await.expect("rolled back");
                continue;
            }
            if rolls_back {
                tx.rollback().await.expect("closed")
            } else {
                drop(tx)
            }
            let mut tx = begin().await;
            assert_ne!(session(&mut tx).await, first, "{sql}");
            tx.rollback().await.expect("rolled back");
        }
    }
    assert!(f.dump("t").await.is_empty());
}
