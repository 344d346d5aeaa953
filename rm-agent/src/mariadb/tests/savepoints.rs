//! Tests savepoints, failing statements and multi-statement queries.

use tokio::time::timeout;

use super::{Fixture, registrar::Event, server, xid};
use crate::{Error, engine::tests::own, limits::CANCELED_STATEMENT_WAIT};

const STOCK: &str = "
CREATE TABLE stock (product BIGINT PRIMARY KEY, count BIGINT NOT NULL CHECK (count >= 0), name VARCHAR(9) UNIQUE);
INSERT INTO stock VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, NULL);";

async fn counts(f: &Fixture) -> Vec<(i64, i64)> {
    sqlx::query_as("SELECT product, count FROM stock ORDER BY product")
        .fetch_all(f.pool.plain())
        .await
        .expect("readable")
}

/// A savepoint replaces an earlier one of the same name. Rolling back to a savepoint removes all
/// later ones.
#[tokio::test]
async fn savepoint_statements_follow_mariadb_semantics() {
    let f = Fixture::new(STOCK).await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    for sql in [
        "SAVEPOINT `a b`",
        "UPDATE stock SET count = 1 WHERE product = 1",
        "savepoint `b`",
        "UPDATE stock SET count = 2 WHERE product = 2",
        "SAVEPOINT `A B`",
        "UPDATE stock SET count = 3 WHERE product = 3",
        "ROLLBACK TO `a B`",
        "ROLLBACK WORK TO SAVEPOINT B",
    ] {
        sqlx::query(sql)
            .execute(&mut tx)
            .await
            .unwrap_or_else(|e| panic!("{sql}: {e}"));
    }
    for sql in ["ROLLBACK TO `a b`", "RELEASE SAVEPOINT nowhere"] {
        let error = sqlx::query(sql).execute(&mut tx).await.expect_err(sql);
        assert!(error.to_string().contains("does not exist"), "{error}");
    }
    tx.commit().await.expect("commit");
    assert_eq!(f.registrar.events()[0], Event::Registered(xid(1), 1, 1));
    assert_eq!(counts(&f).await, [(1, 1), (2, 20), (3, 30)]);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(counts(&f).await, [(1, 10), (2, 20), (3, 30)]);
}

/// After a failed statement, a branch can continue, like a plain MariaDB transaction.
#[tokio::test]
async fn failed_statement_rolls_back_only_itself() {
    let f = Fixture::new(STOCK).await;
    for kind in ["branch", "plain"] {
        let mut tx = match kind {
            "branch" => f.pool.begin_in(xid(1)).await,
            _ => f.pool.begin_plain().await,
        }
        .expect("begin");
        sqlx::query("UPDATE stock SET count = 11 WHERE product = 1")
            .execute(&mut tx)
            .await
            .expect("update");
        for sql in [
            "UPDATE stock SET count = count - 25 WHERE product > 1",
            "INSERT INTO stock VALUES (4, 4, NULL), (1, 1, NULL)",
            "INSERT INTO stock VALUES (5, 5, NULL), (1, 1, NULL) RETURNING product",
            "SELECT nothing FROM stock",
        ] {
            if server::is_mysql() && sql.contains("RETURNING") {
                continue;
            }
            let error = sqlx::query(sql).execute(&mut tx).await.expect_err(sql);
            assert!(error.as_database_error().is_some(), "{sql}: {error}");
        }
        sqlx::query("DELETE FROM stock WHERE product = 2")
            .execute(&mut tx)
            .await
            .expect("the transaction continues");
        if kind == "plain" {
            tx.rollback().await.expect("rollback");
            continue;
        }
        tx.commit().await.expect("commit");
        // Three row locks: row 1, the deleted row 2, and its unique name.
        let events = f.registrar.events();
        assert!(
            events.contains(&Event::Registered(xid(1), 1, 3)),
            "{events:?}"
        );
        assert_eq!(counts(&f).await, [(1, 11), (3, 30)]);
        f.roll_back(xid(1), 1).await.expect("undone");
        assert_eq!(counts(&f).await, [(1, 10), (2, 20), (3, 30)]);
    }
}

#[tokio::test]
async fn transaction_can_only_roll_back_after_deadlock() {
    let f = Fixture::new(STOCK).await;
    let mut other = f.pool.plain().begin().await.expect("begin");
    // The other transaction changes more rows, so that the database picks the branch as the victim.
    for sql in [
        "INSERT INTO stock WITH RECURSIVE many (n) AS \
         (SELECT 100 UNION ALL SELECT n + 1 FROM many WHERE n < 200) SELECT n, n, NULL FROM many",
        "UPDATE stock SET count = 0 WHERE product = 2",
    ] {
        sqlx::query(sql).execute(&mut *other).await.expect(sql);
    }
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    let mut part = tx.begin().await.expect("a savepoint");
    sqlx::query("UPDATE stock SET count = 0 WHERE product = 1")
        .execute(&mut part)
        .await
        .expect("update");
    let (here, there) = tokio::join!(
        sqlx::query("UPDATE stock SET count = 1 WHERE product = 2").execute(&mut part),
        sqlx::query("UPDATE stock SET count = 1 WHERE product = 1").execute(&mut *other),
    );
    there.expect("not the victim");
    let error = here.expect_err("the victim");
    assert!(crate::is_retryable(&error), "{error}");
    part.rollback().await.expect_err("the savepoint is gone");
    let error = sqlx::query("SELECT 1")
        .execute(&mut tx)
        .await
        .expect_err("broken");
    assert!(
        matches!(Error::from_sqlx(&error), Some(Error::Broken { .. })),
        "{error}"
    );
    tx.rollback().await.expect("rollback");
    other.rollback().await.expect("rollback");
    assert_eq!(counts(&f).await, [(1, 10), (2, 20), (3, 30)]);
}

/// If the database rolls back without the agent noticing, later statements must not commit without
/// the earlier ones.
#[tokio::test]
async fn a_branch_that_the_database_rolled_back_cannot_commit() {
    let f = Fixture::new(STOCK).await;
    let before = f.dump("stock").await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    let change = "UPDATE stock SET count = 0 WHERE product = 1";
    sqlx::query(change).execute(&mut tx).await.expect("update");
    sqlx::raw_sql("ROLLBACK")
        .execute(tx.connection())
        .await
        .expect("a rollback that bypasses the agent");
    sqlx::query("UPDATE stock SET count = 0 WHERE product = 2")
        .execute(&mut tx)
        .await
        .expect("unnoticed");
    let error = tx.commit().await.expect_err("noticed");
    assert!(
        matches!(Error::from_sqlx(&error), Some(Error::Broken { .. })),
        "{error}"
    );
    assert_eq!(f.dump("stock").await, before);
    assert_eq!(f.undo_rows().await, 0);
    assert_eq!(
        f.registrar.events().last(),
        Some(&Event::Withdrawn(xid(1), 1))
    );
}

/// After a missing parameter, the driver waits for the response to a statement that it has not
/// sent.
#[tokio::test]
async fn rollback_does_not_hang_after_missing_parameter() {
    let f = Fixture::new(STOCK).await;
    for sql in [
        "SELECT count FROM stock WHERE product = ?",
        "UPDATE stock SET count = 0 WHERE product = ?",
    ] {
        let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
        sqlx::query(sql).execute(&mut tx).await.expect_err(sql);
        let rolled_back = timeout(10 * CANCELED_STATEMENT_WAIT, tx.rollback()).await;
        rolled_back.expect("it ends").expect("rollback");
    }
}

#[tokio::test]
async fn a_canceled_statement_that_does_not_end_breaks_the_transaction() {
    let f = Fixture::new(STOCK).await;
    let mut other = f.pool.plain().begin().await.expect("begin");
    let second = "UPDATE stock SET count = 0 WHERE product = 2";
    sqlx::query(second)
        .execute(&mut *other)
        .await
        .expect("lock");
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    let first = sqlx::query("UPDATE stock SET count = 0 WHERE product = 1");
    first.execute(&mut tx).await.expect("update");
    let session = sqlx::query_scalar("SELECT CAST(CONNECTION_ID() AS SIGNED)");
    let session: i64 = session.fetch_one(&mut tx).await.expect("select");
    let mut part = tx.begin().await.expect("a savepoint");
    let waiting = format!(
        "SELECT COUNT(*) FROM information_schema.PROCESSLIST \
         WHERE ID = {session} AND COMMAND = 'Execute' AND INFO LIKE '%FOR UPDATE'"
    );
    tokio::select! {
        ended = sqlx::query(second).execute(&mut part) => panic!("{ended:?}"),
        () = async { while f.number(&waiting).await == 0 {} } => {}
    }
    let error = part.rollback().await.expect_err("it still waits");
    assert!(error.to_string().contains("did not end within"), "{error}");
    let error = sqlx::Executor::prepare(&mut tx, sqlx::SqlStr::from_static("SELECT 1")).await;
    let error = error.expect_err("closed");
    assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
    let error = tx.commit().await.expect_err("closed");
    assert!(matches!(own(&error), Error::Broken { .. }), "{error}");
    other.rollback().await.expect("rollback");
    assert_eq!(counts(&f).await, [(1, 10), (2, 20), (3, 30)]);
}
