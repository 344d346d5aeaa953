//! Tests that no write builds on a value that was undone after it was read.

use sqlx::{AssertSqlSafe, Executor as _};

use super::{AtPool, Fixture, suite, xid};
use crate::{
    Error,
    engine::{
        phase_two::ledger,
        tests::{inside, own, run},
    },
    is_retryable,
};

const TABLES: &str = "
CREATE TABLE stock (id INT PRIMARY KEY, count INT); INSERT INTO stock VALUES (1, 10), (2, 10);
CREATE TABLE setting (id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(9) UNIQUE, value INT)";
const READ: &str = "SELECT count FROM stock WHERE id = 1";
const SET_5: &str = "UPDATE stock SET count = 5 WHERE id = 1";
const SET_4: &str = "UPDATE stock SET count = 4 WHERE id = 1";

/// Lets transaction `number` read while the previous transaction's write is undecided, then undoes
/// that write.
async fn read_undone(f: &Fixture, pool: &AtPool, number: u64, write: &str) {
    f.registrar.release();
    f.branch(xid(number - 1), &[write]).await.expect("writes");
    inside(xid(number), run(pool, READ)).await.expect("reads");
    undo(f, number - 1).await;
}

async fn undo(f: &Fixture, number: u64) {
    f.roll_back(xid(number), 1).await.expect("undone");
    f.registrar.release();
}

#[track_caller]
fn assert_stale<T: std::fmt::Debug>(result: Result<T, sqlx::Error>, holder: u64) {
    let error = result.expect_err("it builds on an undone value");
    let is_stale = matches!(own(&error), Error::StaleRead { undone, .. } if *undone == xid(holder));
    assert!(is_stale && is_retryable(&error), "{error}");
}

#[tokio::test]
async fn write_after_reading_an_undone_value_fails_until_the_row_is_read_again() {
    for f in [
        Fixture::new(TABLES).await,
        Fixture::new(TABLES).await.with_batch_undo(),
    ] {
        // The branch, its undo and the reader need not share a process.
        let pool = f.another(&f.url, |builder| builder);
        let writes = [
            SET_4,
            "UPDATE stock SET count = 10 WHERE id = 1",
            "DELETE FROM stock WHERE id = 1",
            "REPLACE INTO stock VALUES (1, 4)",
            "INSERT INTO stock VALUES (1, 4) ON DUPLICATE KEY UPDATE count = VALUES(count)",
        ];
        for (write, number) in writes.into_iter().zip((2..).step_by(2)) {
            read_undone(&f, &pool, number, SET_5).await;
            assert_stale(inside(xid(number), run(&pool, write)).await, number - 1);
            assert_eq!(f.number(READ).await, 10, "{write}");
            inside(xid(number), run(&pool, READ)).await.expect("reads");
            inside(xid(number), run(&pool, write)).await.expect(write);
            if !f.registrar.done_branches(xid(number)).is_empty() {
                undo(&f, number).await;
            }
        }
    }
}

#[tokio::test]
async fn read_in_the_same_branch_is_checked_at_every_isolation_level() {
    let f = Fixture::new(TABLES).await;
    let bound = ledger::claim_cluster(f.pool.phase_two(), [7; 16]);
    bound.await.expect("it has no cluster yet");
    let levels = ["READ COMMITTED", "REPEATABLE READ"].into_iter();
    let cases = levels.flat_map(|level| [(level, false), (level, true)]);
    for ((level, is_xa), number) in cases.zip((2..).step_by(2)) {
        let pool = f.another(&f.url, |builder| builder.max_connections(1));
        // With snapshot isolation, MariaDB itself would fail the write.
        let set = format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}");
        pool.execute(AssertSqlSafe(set)).await.expect("set");
        let _ = pool.execute("SET innodb_snapshot_isolation = OFF").await;
        f.branch(xid(number - 1), &[SET_5]).await.expect("writes");
        let tx = if is_xa {
            pool.xa().begin_beside_at_in(xid(number)).await
        } else {
            pool.begin_in(xid(number)).await
        };
        let mut tx = tx.expect("begins");
        run(&mut tx, READ).await.expect("reads");
        undo(&f, number - 1).await;
        let take = "UPDATE stock SET count = count - 5 WHERE id = 1";
        run(&mut tx, take).await.expect("updates");
        assert_stale(tx.commit().await, number - 1);
        assert_eq!(f.number(READ).await, 10, "{level}");
    }
}

#[tokio::test]
async fn read_is_checked_from_the_statement_that_opened_the_read_view() {
    let f = Fixture::new(&format!(
        "{TABLES}; CREATE VIEW all_settings AS SELECT * FROM setting"
    ))
    .await;
    let firsts = [
        "SELECT id FROM stock WHERE id = 2 AND id <= (SELECT MAX(count) FROM stock) FOR UPDATE",
        "INSERT INTO all_settings (name) VALUES ('a')",
        // Its plan reads the catalog.
        "INSERT INTO setting (name) VALUES ('b')",
    ];
    for (first, number) in firsts.into_iter().zip((2..).step_by(2)) {
        let pool = f.another(&f.url, |builder| builder.max_connections(1));
        let _ = pool.execute("SET innodb_snapshot_isolation = OFF").await;
        f.branch(xid(number - 1), &[SET_5]).await.expect("writes");
        let mut tx = pool.begin_in(xid(number)).await.expect("begins");
        for sql in ["DELETE FROM stock WHERE id = 3", first] {
            run(&mut tx, sql).await.expect(sql);
        }
        undo(&f, number - 1).await;
        let count = sqlx::query_scalar(READ).fetch_one(&mut tx).await;
        let count: i32 = count.expect("reads");
        run(&mut tx, SET_4).await.expect("updates");
        match count {
            5 => assert_stale(tx.commit().await, number - 1),
            _ => tx.rollback().await.expect("rolls back"),
        }
    }
}

#[tokio::test]
async fn undone_insert_is_noticed_by_its_unique_value() {
    let f = Fixture::new(TABLES).await;
    let insert = "INSERT INTO setting (name, value) VALUES ('visits', 5)";
    f.branch(xid(1), &[insert]).await.expect("writes");
    let read = run(&f.pool, "SELECT value FROM setting");
    inside(xid(2), read).await.expect("reads");
    undo(&f, 1).await;
    let upsert = "INSERT INTO setting (name, value) VALUES ('Visits', 6) \
                  ON DUPLICATE KEY UPDATE value = VALUES(value)";
    assert_stale(f.branch(xid(2), &[upsert]).await, 1);
}

#[tokio::test]
async fn writes_that_cannot_build_on_the_undone_value_commit() {
    let f = Fixture::new(TABLES).await;
    read_undone(&f, &f.pool, 2, SET_5).await;
    for write in [
        "UPDATE stock SET count = 4 WHERE id = 2",
        "UPDATE stock SET count = count - 1 WHERE id = 1",
    ] {
        f.branch(xid(2), &[write]).await.expect(write);
    }
    f.registrar.release();
    f.branch(xid(3), &[READ, SET_4]).await.expect("read later");
}

#[tokio::test]
async fn closure_that_reads_its_row_is_run_again() {
    let f = Fixture::new(TABLES).await;
    f.branch(xid(1), &[SET_5]).await.expect("writes");
    let mut attempts = 0;
    let work = f.pool.run_with(&f, |tx, f| {
        attempts += 1;
        let is_first = attempts == 1;
        Box::pin(async move {
            let count: i32 = sqlx::query_scalar(READ).fetch_one(&mut *tx).await?;
            if is_first {
                undo(f, 1).await;
            }
            let save = sqlx::query("UPDATE stock SET count = ? WHERE id = 1").bind(count - 1);
            save.execute(&mut *tx).await
        })
    });
    inside(xid(2), work).await.expect("the second attempt");
    assert_eq!((attempts, f.number(READ).await), (2, 9));
}

#[tokio::test]
async fn reads_survive_the_loss_of_idle_connections() {
    let f = Fixture::new(TABLES).await;
    read_undone(&f, &f.pool, 2, SET_5).await;
    let mut tx = f.pool.begin_in(xid(2)).await.expect("begins");
    let own = sqlx::query_scalar("SELECT CAST(CONNECTION_ID() AS SIGNED)");
    let own: i64 = own.fetch_one(&mut tx).await.expect("reads");
    run(&mut tx, SET_4).await.expect("updates");
    let admin = sqlx::mysql::MySqlPoolOptions::new().max_connections(1);
    let admin = admin.connect_lazy(&f.url).expect("a pool");
    let others = "SELECT CAST(ID AS SIGNED) FROM information_schema.PROCESSLIST \
                  WHERE DB = DATABASE() AND ID <> CONNECTION_ID()";
    for session in suite::numbers(&admin, others).await {
        if session != own {
            // It may have ended by itself.
            let _ = admin
                .execute(AssertSqlSafe(format!("KILL {session}")))
                .await;
        }
    }
    assert_stale(tx.commit().await, 1);
}
