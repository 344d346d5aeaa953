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
