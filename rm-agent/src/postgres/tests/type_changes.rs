//! Tests that no prepared statement is reused with values of other types.

use super::{Fixture, PhaseTwoError, UndoPolicy, captured, phase_two, suite::stuck, xid};
use crate::{is_retryable, limits::PHASE_TWO_CONNECTIONS};

/// Enough undos that some reuse a connection from an earlier round.
const ROUNDS: u64 = PHASE_TWO_CONNECTIONS as u64 + 1;

/// Runs a branch, and retries it if the pool's metadata was outdated.
async fn commit(f: &Fixture, number: u64, statements: &[&str]) {
    f.registrar.release();
    let mut result = f.branch(xid(number), statements).await;
    for _ in 0..ROUNDS {
        if result.as_ref().is_err_and(is_retryable) {
            result = f.branch(xid(number), statements).await;
        }
    }
    result.unwrap_or_else(|error| panic!("{statements:?}: {error}"));
}

#[tokio::test]
async fn dirty_write_report_shows_correct_values_for_tables_differing_only_in_column_types() {
    for (kind, price) in [("float8", "9.5"), ("int", "9"), ("text", "nine")] {
        let f = Fixture::new(&format!(
            "CREATE TABLE counter (id int PRIMARY KEY, n bigint); INSERT INTO counter VALUES (1, 5);
             CREATE TABLE product (id int PRIMARY KEY, price {kind});
             INSERT INTO product VALUES (1, '{price}')"
        ))
        .await;
        let before = f.dumps(&["counter", "product"]).await;
        let branch = [
            "UPDATE counter SET n = n + 1",
            "UPDATE product SET price = '12'",
        ];
        commit(&f, 1, &branch).await;
        f.execute("UPDATE counter SET n = n + 1").await;
        let (_, difference, repair) = stuck(f.roll_back(xid(1), 1).await);
        let shown = "n: before 5, after the branch 6, now 7";
        assert!(difference.contains(shown), "{difference}");
        f.execute(&repair).await;
        assert_eq!(f.dumps(&["counter", "product"]).await, before, "{repair}");
    }
}

#[tokio::test]
async fn dirty_write_makes_undo_stuck_even_if_its_values_cannot_be_shown() {
    let f = Fixture::new(
        "CREATE TYPE mood AS ENUM ('sad', 'ok', 'glad');
         CREATE TABLE t (id int PRIMARY KEY, v mood); INSERT INTO t VALUES (1, 'sad')",
    )
    .await;
    commit(&f, 1, &["UPDATE t SET v = 'ok'"]).await;
    f.execute("ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'")
        .await;
    let (reason, difference, repair) = stuck(f.roll_back(xid(1), 1).await);
    assert!(reason.contains("dirty write"), "{reason}");
    assert!(
        difference.contains("not all rows can be shown"),
        "{difference}"
    );
    assert_eq!(repair, "");
    f.roll_back_by(xid(1), 1, UndoPolicy::Forced)
        .await
        .expect("applied");
    assert_eq!(f.dump("t").await, ["(1,sad)"]);
}

#[tokio::test]
async fn a_malformed_parameter_is_not_an_outage() {
    let f = Fixture::new("").await;
    let mut connection = f.pool.plain().acquire().await.expect("a connection");
    let wide = sqlx::query("SELECT $1")
        .bind(1_i64)
        .execute(&mut *connection);
    wide.await.expect("prepared");
    let narrow = sqlx::query("SELECT $1")
        .bind(1_i32)
        .execute(&mut *connection);
    let failure = phase_two::failure(&narrow.await.expect_err("too short"));
    assert!(
        matches!(failure, PhaseTwoError::Stuck { .. }),
        "{failure:?}"
    );
}

const TABLES: &str = "
CREATE TYPE mood AS ENUM ('1', '2', '3', '5', '6');
CREATE DOMAIN amount AS int;
CREATE TABLE t (id int PRIMARY KEY, v bigint, m mood, ms mood[], a amount, name text);
CREATE UNIQUE INDEX ON t (lower(name));
CREATE TABLE child (id int PRIMARY KEY, t int REFERENCES t ON DELETE CASCADE);
INSERT INTO t VALUES (1, 5, '1', '{1,2}', 5, 'one'), (2, 5, '2', '{}', 6, 'two');
INSERT INTO child VALUES (1, 2)";

const MIGRATIONS: [&str; 6] = [
    "",
    "ALTER TABLE t ALTER id TYPE bigint",
    "ALTER TABLE t ALTER v TYPE float8",
    "ALTER TYPE mood RENAME TO old; CREATE TYPE mood AS ENUM ('6', '5', '3', '2', '1');
     ALTER TABLE t ALTER m TYPE mood USING m::text::mood, ALTER ms TYPE mood[] USING ms::text::mood[];
     DROP TYPE old",
    "ALTER TABLE t ALTER a TYPE numeric; DROP DOMAIN amount; CREATE DOMAIN amount AS numeric;
     ALTER TABLE t ALTER a TYPE amount",
    "ALTER TABLE t ALTER a TYPE numeric(8, 2)",
];

const BRANCHES: [&str; 4] = [
    "INSERT INTO t VALUES (3, 6, '3', '{3}', 1, 'three')",
    "UPDATE t SET v = 6, m = '5', ms = '{6}', a = 2",
    "DELETE FROM t WHERE id = 2",
    // With the capture, the database reads the captured rows to compute their locks.
    "WITH gone AS (DELETE FROM t WHERE id = 1 RETURNING 1) TABLE gone",
];

#[tokio::test]
async fn branches_after_a_change_of_types_are_undone_by_the_same_pool() {
    let alone = Fixture::new(TABLES).await;
    let together = captured(TABLES, &[]).await;
    for (f, branches) in [(alone, &BRANCHES[..3]), (together, &BRANCHES[..])] {
        let mut number = 0;
        for migration in MIGRATIONS {
            f.execute(migration).await;
            let before = f.dumps(&["t", "child"]).await;
            for sql in (0..ROUNDS).flat_map(|_| branches) {
                number += 1;
                commit(&f, number, &[sql]).await;
                let undone = f.roll_back(xid(number), 1).await;
                undone.unwrap_or_else(|error| panic!("{migration}; {sql}: {error}"));
                assert_eq!(f.dumps(&["t", "child"]).await, before, "{migration}; {sql}");
            }
        }
    }
}

#[tokio::test]
async fn forced_undo_never_writes_a_value_into_a_column_of_another_type() {
    for migration in [
        "ALTER TABLE t ALTER v TYPE float8",
        "ALTER TABLE t ALTER price TYPE numeric(12, 0) USING price * 100",
        "ALTER TABLE t RENAME v TO x; ALTER TABLE t RENAME w TO v; ALTER TABLE t RENAME x TO w",
    ] {
        let f = Fixture::new(
            "CREATE TABLE t (id int PRIMARY KEY, v bigint, w bigint, price numeric(8, 2));
             INSERT INTO t VALUES (1, 5, 6, 1.25)",
        )
        .await;
        commit(&f, 1, &["DELETE FROM t"]).await;
        f.execute(migration).await;
        for policy in [UndoPolicy::Check, UndoPolicy::Forced] {
            let (reason, ..) = stuck(f.roll_back_by(xid(1), 1, policy).await);
            assert!(reason.contains("its column"), "{migration}: {reason}");
        }
        assert!(f.dump("t").await.is_empty(), "{migration}");
    }
}
