//! Tests idioms from MariaDB's manual, and statements that its driver needs.

use futures_util::FutureExt as _;

use super::{Fixture, xid};
use crate::store::mariadb::AtTransaction;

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
            let begin = async || match in_branch {
                true => f.pool.begin_in(xid(1)).await.expect("begin"),
                false => f.pool.begin_plain().await.expect("begin"),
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
            match rolls_back {
                true => tx.rollback().await.expect("closed"),
                false => drop(tx),
            }
            let mut tx = begin().await;
            assert_ne!(session(&mut tx).await, first, "{sql}");
            tx.rollback().await.expect("rolled back");
        }
    }
    assert!(f.dump("t").await.is_empty());
}
