//! Tests INSERTs that give the `AUTO_INCREMENT` key in some rows only, as GORM's do.

use super::super::{Fixture, server::is_mysql, xid};

const SCHEMA: &str = "
CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, code INT UNIQUE, v INT DEFAULT 0);
INSERT INTO t (id, code) VALUES (1, 1), (2, 2), (3, 3), (4, 4), (9, 9)";

/// On MySQL these statements run twice, so their generated keys differ from a plain session's.
#[tokio::test]
async fn conflicts_on_another_unique_value_or_within_the_statement_are_undone() {
    for (rows, codes) in [
        // No key is generated, and other rows follow the reported key.
        ("(1, 1), (DEFAULT, 2)", 19),
        ("(DEFAULT, 3), (5, 50)", 69),
        ("(DEFAULT, 2), (DEFAULT, 60), (6, 3), (DEFAULT, 70)", 149),
        ("(DEFAULT, 60), (DEFAULT, 60), (1, 1)", 79),
        ("(6, 60), (DEFAULT, 70), (6, 80)", 149),
    ] {
        let f = Fixture::new(SCHEMA).await;
        let before = f.dump("t").await;
        let sql =
            format!("INSERT INTO t (id, code) VALUES {rows} ON DUPLICATE KEY UPDATE v = v + 1");
        let done = f.branch(xid(1), &[&sql]).await;
        done.unwrap_or_else(|error| panic!("{rows}: {error}"));
        let sum = f.number("SELECT CAST(SUM(code) AS SIGNED) FROM t").await;
        assert_eq!(sum, codes, "{rows}");
        f.roll_back(xid(1), 1).await.expect(rows);
        assert_eq!(f.dump("t").await, before, "{rows}");
    }
}

#[tokio::test]
async fn given_key_that_interrupts_the_generated_ones_fails_on_mysql_and_leaves_nothing() {
    for rows in ["(NULL), (11), (NULL)", "(NULL), (50), (NULL)"] {
        for conflict in ["", "ON DUPLICATE KEY UPDATE id = id"] {
            let f = Fixture::new(SCHEMA).await;
            let before = f.dump("t").await;
            let sql = format!("INSERT INTO t (id) VALUES {rows} {conflict}");
            match f.branch(xid(1), &[&sql]).await {
                Ok(()) => f.roll_back(xid(1), 1).await.map(drop).expect(&sql),
                Err(error) => assert!(
                    is_mysql() && error.to_string().contains("given keys before"),
                    "{sql}: {error}"
                ),
            }
            assert_eq!(f.dump("t").await, before, "{sql}");
        }
    }
}

#[tokio::test]
async fn given_key_of_zero_is_not_mistaken_for_an_older_row() {
    let f = Fixture::new(
        "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY, v INT);
         INSERT INTO t VALUES (1, 7); UPDATE t SET id = 0",
    )
    .await;
    let before = f.dump("t").await;
    let all = ["(0, 1), (NULL, 2)", "(0, 1), (500, 2)", "(0, 1)"];
    let all = all.map(|rows| ["", "ON DUPLICATE KEY UPDATE v = 9"].map(|end| (rows, end)));
    for ((rows, conflict), number) in all.into_iter().flatten().zip(1..) {
        let sql = format!("INSERT INTO t VALUES {rows} {conflict}");
        if f.branch(xid(number), &[&sql]).await.is_ok() {
            f.roll_back(xid(number), 1).await.expect(&sql);
            f.registrar.release();
        }
        assert_eq!(f.dump("t").await, before, "{sql}");
    }
}

/// Plain sessions draw from the same sequence meanwhile, and their rows must survive the undo.
#[tokio::test]
async fn undo_removes_only_own_rows_despite_concurrent_inserts() {
    const ROUNDS: u64 = 25;
    let f = Fixture::new(SCHEMA).await;
    let branches = async {
        for round in 1..=ROUNDS {
            let sql = "INSERT INTO t (v, id) VALUES (1, DEFAULT), (1, 2), (1, DEFAULT), (1, 1), \
                       (1, DEFAULT) ON DUPLICATE KEY UPDATE id = id";
            f.branch(xid(round), &[sql]).await.expect("it runs");
            f.roll_back(xid(round), 1).await.expect("undone");
            f.registrar.end(xid(round));
        }
    };
    let others = (0..3).map(|_| async {
        for _ in 0..4 * ROUNDS {
            f.execute("INSERT INTO t (v) VALUES (2)").await;
        }
    });
    tokio::join!(branches, futures_util::future::join_all(others));
    let counts = f
        .numbers("SELECT COUNT(*) FROM t GROUP BY v ORDER BY v")
        .await;
    assert_eq!(counts, [5, 12 * ROUNDS as i64]);
}
