//! Tests that consecutive branches on a connection check its session settings only once, and that
//! no change of a setting goes unnoticed.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Executor as _};

use super::{Fixture, xid};
use crate::{
    Error,
    engine::tests::{inside, own, registrar::ScriptedResponse},
};

const TABLE: &str = "CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 0)";
const UPDATE: &str = "UPDATE t SET v = v + 1 WHERE id = 1";
const UNSUITABLE: &str = "SET SESSION foreign_key_checks = 0";

async fn one_connection() -> Fixture {
    Fixture::with(TABLE, |builder| builder.max_connections(1)).await
}

/// Only a branch that skips the check of the session settings sets `@accede_began`.
#[tokio::test]
async fn consecutive_branches_on_a_connection_check_session_settings_only_once() {
    let f = one_connection().await;
    let mut times = Vec::new();
    for number in 1..=30 {
        let mut tx = f.pool.begin_in(xid(number)).await.expect("begin");
        tx.execute(UPDATE).await.expect("update");
        let began = sqlx::query_scalar("SELECT CAST(@accede_began AS CHAR)");
        let began: Option<String> = began.fetch_one(&mut tx).await.expect("select");
        times.extend(began);
        tx.commit().await.expect("commit");
        f.registrar.release();
    }
    times.dedup();
    assert!((2..30).contains(&times.len()), "{times:?}");
    assert_eq!(f.undo_rows().await, 30);
}

#[tokio::test]
async fn commit_deadline_applies_to_branch_that_skips_the_session_settings_check() {
    let f = one_connection().await;
    let mut connection = f.pool.acquire().await.expect("a connection");
    let first = inside(xid(1), async { connection.execute(UPDATE).await });
    first.await.expect("in time");
    f.registrar.release();
    f.registrar.answer(ScriptedResponse::GiveUp(Duration::ZERO));
    let second = inside(xid(2), async { connection.execute(UPDATE).await });
    let error = second.await.expect_err("too late");
    assert!(matches!(own(&error), Error::GaveUp { .. }), "{error}");
    drop(connection);
    assert_eq!(f.number("SELECT v FROM t").await, 1);
}

#[tokio::test]
async fn a_setting_that_changes_between_branches_is_noticed() {
    for way in ["transaction", "statement", "connection", "plain pool"] {
        let f = one_connection().await;
        f.branch(xid(1), &[UPDATE]).await.expect("suitable");
        f.registrar.release();
        let set = sqlx::raw_sql(AssertSqlSafe(UNSUITABLE));
        match way {
            "transaction" => {
                let mut tx = f.pool.begin_plain().await.expect("begin");
                tx.execute(set).await.expect(way);
                tx.commit().await.expect("commit");
            }
            "statement" => drop(set.execute(&f.pool).await.expect(way)),
            "connection" => {
                let mut connection = f.pool.acquire().await.expect("a connection");
                connection.execute(set).await.expect(way);
            }
            _ => drop(set.execute(f.pool.plain()).await.expect(way)),
        }
        let error = f.branch(xid(2), &[UPDATE]).await.expect_err(way);
        assert!(
            error.to_string().contains("foreign_key_checks"),
            "{way}: {error}"
        );
    }
}

#[tokio::test]
async fn setting_changed_on_acquired_connection_is_detected() {
    for in_transaction in [false, true] {
        let f = one_connection().await;
        let mut connection = f.pool.acquire().await.expect("a connection");
        let first = inside(xid(1), async { connection.execute(UPDATE).await });
        first.await.expect("suitable");
        f.registrar.release();
        if in_transaction {
            let mut tx = connection.begin().await.expect("begin");
            tx.execute(UNSUITABLE).await.expect("set");
            tx.commit().await.expect("commit");
        } else {
            connection.execute(UNSUITABLE).await.expect("set");
        }
        let second = inside(xid(2), async { connection.execute(UPDATE).await });
        let error = second.await.expect_err("unsuitable");
        assert!(error.to_string().contains("foreign_key_checks"), "{error}");
    }
}

#[tokio::test]
async fn modes_of_a_transaction_end_with_its_commit() {
    let f = one_connection().await;
    let mut uncommitted = <sqlx::MySqlConnection as sqlx::Connection>::connect(&f.url)
        .await
        .expect("connects");
    let insert = uncommitted.execute("BEGIN; INSERT INTO t VALUES (2, 0)");
    insert.await.expect("inserts");
    let count = "SELECT count(*) FROM t";
    for begin in [
        "START TRANSACTION READ ONLY",
        "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; BEGIN",
    ] {
        crate::local(async {
            let mut tx = f.pool.begin_with(begin).await.expect("begins");
            tx.execute(count).await.expect("reads");
            tx.commit().await.expect("commits");
            let mut connection = f.pool.acquire().await.expect("connects");
            for script in ["DO 0".to_owned(), format!("{begin}; {count}; COMMIT")] {
                let ran = connection.execute(AssertSqlSafe(script));
                ran.await.expect("runs");
                let rows = sqlx::query_scalar::<_, i64>(count).fetch_one(&mut *connection);
                assert_eq!(rows.await.expect("counts"), 1, "{begin}");
                connection.execute(UPDATE).await.expect(begin);
            }
        })
        .await;
    }
}

#[tokio::test]
async fn row_count_in_ordinary_work_is_that_of_the_applications_statement() {
    let f = one_connection().await;
    f.execute("INSERT INTO t VALUES (2, 0)").await;
    crate::local(async {
        let mut connection = f.pool.acquire().await.expect("connects");
        for sql in ["DO 0", "BEGIN"] {
            connection.execute(sql).await.expect(sql);
            let update = connection.execute("UPDATE t SET id = id + 10");
            update.await.expect("updates");
            let count = sqlx::query_scalar::<_, i64>("SELECT ROW_COUNT()");
            let count = count.fetch_one(&mut *connection).await;
            assert_eq!(count.expect("counts"), 2, "{sql}");
        }
    })
    .await;
}
