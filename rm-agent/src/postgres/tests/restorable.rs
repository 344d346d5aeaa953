//! Tests rows that the database holds but would not accept again.

use super::{Fixture, captured, xid};
use crate::Error;

/// In each table, the database would reject the values of row 1 if they were written again, but
/// accept those of row 2.
const OLD_ROWS: &str = "
CREATE TABLE checked (id int PRIMARY KEY, low int, high int, note text);
INSERT INTO checked VALUES (1, 5, 1), (2, 1, 5);
ALTER TABLE checked ADD CONSTRAINT ordered CHECK (low <= high) NOT VALID;
CREATE TABLE derived (id int PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
INSERT INTO derived VALUES (1, -1), (2, 1);
ALTER TABLE derived ADD CONSTRAINT positive CHECK (twice > 0) NOT VALID;
CREATE TABLE split (id int PRIMARY KEY, n int) PARTITION BY LIST (id);
CREATE TABLE split_1 PARTITION OF split FOR VALUES IN (1);
CREATE TABLE split_2 PARTITION OF split FOR VALUES IN (2);
INSERT INTO split VALUES (1, -1), (2, -1);
ALTER TABLE split_1 ADD CONSTRAINT local CHECK (n > 0) NOT VALID;
CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (2), (3);
CREATE TABLE child (id int PRIMARY KEY, parent int, note text);
INSERT INTO child VALUES (1, 1), (2, 2);
ALTER TABLE child ADD CONSTRAINT has_parent FOREIGN KEY (parent) REFERENCES parent
  ON DELETE CASCADE NOT VALID;
CREATE DOMAIN amount AS int;
CREATE TABLE typed (id int PRIMARY KEY, n amount, note text); INSERT INTO typed VALUES (1, -1), (2, 1);
ALTER DOMAIN amount ADD CONSTRAINT above_zero CHECK (VALUE > 0) NOT VALID;
CREATE TABLE search (id int PRIMARY KEY, query tsquery, queries tsquery[], area circle, note text);
INSERT INTO search VALUES (1, '', ARRAY[''::tsquery], circle(point(0, 0), -1)),
                          (2, 'a & b', '{a}', circle(point(0, 0), 1));
CREATE TABLE by_query (query tsquery PRIMARY KEY);";

const TABLES: &[&str] = &[
    "checked", "derived", "split", "parent", "child", "typed", "search", "by_query",
];

/// Statements with `#` in place of the row's id, each with text that the refusal for row 1 must
/// contain.
const CHANGES: &[(&str, &str)] = &[
    ("UPDATE checked SET high = 9 WHERE id = #", "ordered"),
    ("DELETE FROM checked WHERE id = #", "ordered"),
    ("UPDATE derived SET n = 9 WHERE id = #", "positive"),
    ("UPDATE split SET n = 9 WHERE id = #", "local"),
    ("UPDATE child SET parent = 3 WHERE id = #", "has_parent"),
    ("DELETE FROM child WHERE id = #", "has_parent"),
    ("INSERT INTO parent VALUES (# * #)", "has_parent"),
    ("UPDATE typed SET n = 9 WHERE id = #", "above_zero"),
    ("DELETE FROM typed WHERE id = #", "above_zero"),
    ("DELETE FROM search WHERE id = #", "the value in its column"),
    ("UPDATE search SET area = NULL WHERE id = #", "column area"),
];

/// The same for the empty tsquery, which only some servers reject. PostgreSQL 15.20 accepts it.
const QUERY_CHANGES: &[(&str, &str)] = &[
    ("UPDATE search SET query = 'c' WHERE id = #", "column query"),
    (
        "UPDATE search SET queries = NULL WHERE id = #",
        "column queries",
    ),
    (
        "INSERT INTO by_query VALUES (repeat('a', # - 1)::tsquery)",
        "does not accept",
    ),
];

/// Statements that do not touch the unrestorable values of row 1.
const HARMLESS: &[&str] = &[
    "UPDATE child SET note = 'x'",
    "UPDATE typed SET note = 'x'",
    "UPDATE search SET note = 'x'",
    "INSERT INTO search VALUES (3, '')",
    "DELETE FROM parent",
];

#[tokio::test]
async fn a_branch_is_refused_only_if_its_old_values_cannot_be_restored() {
    let plain = Fixture::new(OLD_ROWS).await.with_batch_undo();
    let with_capture = captured(OLD_ROWS, &[]).await;
    let start = "DO $$ BEGIN DELETE FROM child WHERE false; END $$";
    for (f, start) in [(plain, "SELECT 1"), (with_capture, start)] {
        let before = f.dumps(TABLES).await;
        let changes = CHANGES.iter().chain(QUERY_CHANGES);
        for (number, change @ (sql, words)) in (100..).zip(changes.clone()) {
            let sql = sql.replace('#', "1");
            let result = f.branch(xid(number), &[start, &sql]).await;
            if result.is_ok() && QUERY_CHANGES.contains(change) {
                f.roll_back(xid(number), 1).await.expect(&sql);
                assert_eq!(f.dumps(TABLES).await, before, "{sql}");
                f.registrar.release();
                continue;
            }
            let error = result.expect_err(&sql);
            assert!(
                matches!(Error::from_sqlx(&error), Some(Error::Table { .. })),
                "{sql}: {error}"
            );
            assert!(error.to_string().contains(words), "{sql}: {error}");
            assert_eq!(f.dumps(TABLES).await, before, "{sql}");
            f.registrar.release();
        }
        let valid = changes.map(|(sql, _)| sql).chain(HARMLESS);
        for (number, sql) in (2..).zip(valid) {
            let sql = sql.replace('#', "2");
            f.branch(xid(number), &[start, &sql]).await.expect(&sql);
            f.roll_back(xid(number), 1).await.expect(&sql);
            assert_eq!(f.dumps(TABLES).await, before, "{sql}");
            f.registrar.release();
        }
    }
}

#[tokio::test]
async fn branch_that_changes_no_unrestorable_column_needs_no_undo_connection_to_commit() {
    let f = Fixture::new(OLD_ROWS).await;
    f.pool.phase_two().close().await;
    f.branch(xid(1), &HARMLESS[..4]).await.expect("commits");
}
