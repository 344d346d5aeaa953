//! Tests typical upserts and generated keys on MariaDB and MySQL: a branch gets the same results
//! and rows as a plain session, and its undo removes all of its changes.

mod mixed;
mod scenarios;

use std::time::Duration;

use sqlx::mysql::{MySqlArguments, MySqlQueryResult};

use self::scenarios::{ON_MYSQL, SCENARIOS, Scenario, SqlWithParameters};
use super::{AtPoolBuilder, Fixture, server::is_mysql, xid};
use crate::{Error, engine::phase_two::finish::PhaseTwoError, is_retryable};

fn bound(
    (sql, values): SqlWithParameters,
) -> sqlx::query::Query<'static, sqlx::MySql, MySqlArguments> {
    let query = sqlx::query(sql);
    values.iter().fold(query, |query, value| query.bind(*value))
}

fn result(done: &MySqlQueryResult) -> (u64, u64) {
    (done.rows_affected(), done.last_insert_id())
}

fn allowed(builder: AtPoolBuilder) -> AtPoolBuilder {
    let builder = builder.allow_trigger("t", "made");
    builder.allow_trigger("t", "seen")
}

async fn run_scenario(scenario: &Scenario) {
    let name = scenario.name;
    let plain = Fixture::new(scenario.setup).await;
    let f = Fixture::with(scenario.setup, allowed).await;
    let before = f.dump("t").await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    for &statement in scenario.statements {
        let expected = bound(statement).execute(plain.pool.plain()).await;
        let expected = expected.unwrap_or_else(|e| panic!("{name}: {}: {e}", statement.0));
        let done = bound(statement).execute(&mut tx).await;
        let done = done.unwrap_or_else(|e| panic!("{name}: {}: {e}", statement.0));
        assert_eq!(result(&done), result(&expected), "{name}: {}", statement.0);
    }
    tx.commit().await.expect(name);
    assert_eq!(f.dump("t").await, plain.dump("t").await, "{name}");
    f.roll_back(xid(1), 1).await.expect(name);
    assert_eq!(f.dump("t").await, before, "{name}");
}

#[tokio::test]
async fn upserts_in_branch_match_plain_session_and_are_undone() {
    for scenario in SCENARIOS {
        run_scenario(scenario).await;
    }
}

#[tokio::test]
async fn mysql_only_upserts_match_plain_session_and_are_undone() {
    for scenario in ON_MYSQL.iter().filter(|_| is_mysql()) {
        run_scenario(scenario).await;
    }
}

#[tokio::test]
async fn row_alias_is_refused_on_mariadb() {
    if is_mysql() {
        return;
    }
    let f = Fixture::new("CREATE TABLE t (id INT PRIMARY KEY, v INT)").await;
    let sql = "INSERT INTO t VALUES (1, 1) AS new ON DUPLICATE KEY UPDATE v = new.v";
    let error = f.branch(xid(1), &[sql]).await.expect_err("MariaDB");
    assert!(error.to_string().contains("uses a row alias"), "{error}");
}

/// The before images that a failed upsert saved in session variables must not be attributed to the
/// next statement.
#[tokio::test]
async fn failed_upsert_leaves_no_before_images_for_the_next_statement() {
    let f = Fixture::new(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT NOT NULL);
         INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)",
    )
    .await;
    let before = f.dump("t").await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    for (sql, works) in [
        (
            "INSERT INTO t VALUES (1, 5), (2, 5) ON DUPLICATE KEY UPDATE v = IF(id = 2, NULL, 9)",
            false,
        ),
        ("INSERT IGNORE INTO t VALUES (1, 5), (4, 5)", true),
        ("UPDATE t SET v = 7 WHERE id = 1", true),
        (
            "INSERT INTO t VALUES (3, 5), (5, 5) ON DUPLICATE KEY UPDATE v = 9",
            true,
        ),
        (
            "INSERT INTO t VALUES (1, 5), (5, 5) ON DUPLICATE KEY UPDATE v = 8",
            true,
        ),
    ] {
        let done = sqlx::query(sql).execute(&mut tx).await;
        assert_eq!(done.is_ok(), works, "{sql}: {done:?}");
    }
    tx.commit().await.expect("commit");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("t").await, before);
}

/// Each session uses its own unique values, but all share the `AUTO_INCREMENT` sequence.
#[tokio::test]
async fn concurrent_upserts_are_undone() {
    let f = Fixture::with(
        "CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, code INT UNIQUE, v INT);
         CREATE TABLE given (code INT PRIMARY KEY, v INT);
         INSERT INTO t (code, v) VALUES (100, 0), (200, 0), (300, 0), (400, 0), (500, 0), (600, 0);
         INSERT INTO given SELECT code, v FROM t",
        |builder| builder.lock_wait(Duration::from_secs(20)),
    )
    .await;
    let before = (f.dump("t").await, f.dump("given").await);
    let session = async |number: i32| {
        let first = number * 100;
        for round in 0..8 {
            let id = xid((number * 100 + round) as u64);
            let mut branch = 0;
            loop {
                branch += 1;
                let run = async {
                    let mut tx = f.pool.begin_in(id).await?;
                    for sql in [
                        "INSERT INTO t (code, v) VALUES (?, 1), (?, 1), (?, 1) \
                         ON DUPLICATE KEY UPDATE v = v + 1",
                        "INSERT IGNORE INTO t (code, v) VALUES (?, 2), (?, 2), (? + 10, 2)",
                        "INSERT INTO given VALUES (?, 1), (?, 1), (?, 1) \
                         ON DUPLICATE KEY UPDATE v = v + 1",
                        "INSERT IGNORE INTO given VALUES (?, 2), (?, 2), (? + 10, 2)",
                    ] {
                        let query = sqlx::query(sql).bind(first).bind(first + 1 + round % 2);
                        query.bind(first + 2).execute(&mut tx).await?;
                    }
                    tx.commit().await
                };
                match run.await {
                    Ok(()) => break,
                    Err(error) if is_retryable(&error) && branch < 50 => {}
                    Err(error) => panic!("{number}, {round}: {error}"),
                }
            }
            let [done] = f.registrar.done_branches(id)[..] else {
                panic!("one branch is done");
            };
            while let Err(error) = f.roll_back(id, done).await {
                // Retry: another session holds some of the rows while it waits for others.
                let is_blocked = matches!(&error, PhaseTwoError::Failed { .. });
                assert!(is_blocked, "{number}, {round}: {error:?}");
            }
            f.registrar.end(id);
        }
    };
    futures_util::future::join_all((1..=6).map(session)).await;
    assert_eq!((f.dump("t").await, f.dump("given").await), before);
}

/// The statement changes nearly as many rows as a branch may.
#[tokio::test]
async fn upsert_of_thousands_of_rows_is_undone() {
    let f = Fixture::new("CREATE TABLE t (id INT PRIMARY KEY, v INT, note VARCHAR(200))").await;
    let rows = |from: i32, to: i32| {
        let rows = (from..to).map(|id| format!("({id}, 1, REPEAT('x', 150))"));
        rows.collect::<Vec<_>>().join(", ")
    };
    f.execute(&format!("INSERT INTO t VALUES {}", rows(0, 8000)))
        .await;
    let before = f.dump("t").await;
    let sql = format!(
        "INSERT INTO t VALUES {} ON DUPLICATE KEY UPDATE v = t.v + 1",
        rows(1000, 9000)
    );
    f.branch(xid(1), &[&sql]).await.expect("commit");
    let count: i64 = sqlx::query_scalar("SELECT COUNT(*) FROM t WHERE v = 2")
        .fetch_one(f.pool.plain())
        .await
        .expect("readable");
    assert_eq!(count, 7000);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("t").await, before);
}

#[tokio::test]
async fn unsupported_inserts_on_mysql_are_refused_with_mysql_advice() {
    if !is_mysql() {
        return;
    }
    let f = Fixture::new(
        "CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, v INT UNIQUE);
         CREATE TABLE years (year YEAR PRIMARY KEY, v INT);
         INSERT INTO t VALUES (1, 1)",
    )
    .await;
    for (sql, part, advice) in [
        (
            "INSERT INTO t (v) SELECT 5",
            "INSERT … SELECT",
            "with VALUES",
        ),
        (
            "INSERT IGNORE INTO t SELECT 5, 5",
            "INSERT … SELECT",
            "with VALUES",
        ),
        (
            "INSERT INTO t (v) SELECT v + 4 FROM t ON DUPLICATE KEY UPDATE v = 6",
            "INSERT … SELECT",
            "with VALUES",
        ),
        (
            "REPLACE INTO t (v) SELECT 5",
            "REPLACE … SELECT",
            "with VALUES",
        ),
        (
            "INSERT INTO t (v) VALUES (5) RETURNING id",
            "RETURNING",
            "with SELECT after it",
        ),
        (
            "INSERT IGNORE INTO t VALUES (NULL, 5), (9, 9)",
            "the database generates",
            "in every row",
        ),
        (
            "INSERT INTO years VALUES (2026, 1)",
            "does not compare exactly",
            "XA mode",
        ),
        (
            "INSERT INTO t VALUES (1, 1) ON DUPLICATE KEY UPDATE id = 9",
            "the primary key",
            "use UPDATE",
        ),
        (
            "INSERT INTO t (v) VALUES (1) ON DUPLICATE KEY UPDATE id = VALUES(id)",
            "the primary key",
            "use UPDATE",
        ),
    ] {
        let error = f.branch(xid(1), &[sql]).await.expect_err(sql);
        let Some(Error::Statement {
            part: why,
            advice: instead,
        }) = Error::from_sqlx(&error)
        else {
            panic!("{sql}: {error}");
        };
        assert!(why.contains(part), "{sql}: {why}");
        assert!(
            instead.contains(advice) && !instead.contains("RETURNING"),
            "{sql}: {instead}"
        );
    }
}
