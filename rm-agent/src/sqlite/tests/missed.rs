//! Tests that a statement which looks for a deleted row computes that row's lock keys, however it
//! spells the row's values.

use super::{Fixture, xid};
use crate::{Error, RefusalCode};

const KINDS: &str = "
CREATE TABLE kind (id INTEGER PRIMARY KEY, number NUMERIC UNIQUE, text TEXT UNIQUE,
  real REAL UNIQUE, blob BLOB UNIQUE, untyped UNIQUE, name VARCHAR(9) COLLATE RTRIM UNIQUE,
  note TEXT);
INSERT INTO kind VALUES (7, 5, '5', 2, x'35', '5', 'ab', '');";

fn is_held(result: Result<(), sqlx::Error>, what: &str) -> bool {
    let Err(error) = result else { return false };
    match Error::from_sqlx(&error) {
        Some(Error::Refused(refused)) if refused.code == RefusalCode::LockWaitTimedOut => true,
        _ => panic!("{what}: {error}"),
    }
}

#[tokio::test]
async fn lookup_of_deleted_row_hits_its_lock_for_any_spelling_of_the_value() {
    let f = Fixture::new(KINDS).await;
    f.branch(xid(1), &["DELETE FROM kind"])
        .await
        .expect("it runs");
    for (condition, held) in [
        ("id = '7.0'", true),
        ("id = 8", false),
        ("number = '5e0'", true),
        ("number = ' 5.5'", false),
        ("text = 5", true),
        ("text = 5.0", false),
        ("real = '2'", true),
        ("blob = x'35'", true),
        ("blob = '5'", false),
        ("untyped = '5'", true),
        ("untyped = 5", false),
        ("name = 'ab  '", true),
        ("name = 'AB'", false),
        ("name IN ('x', 'ab') AND note = ''", true),
    ] {
        let sql = format!("DELETE FROM kind WHERE {condition}");
        let found = f.branch(xid(2), &[&sql]).await;
        assert_eq!(is_held(found, condition), held, "{condition}");
    }
}

#[tokio::test]
async fn lookup_of_deleted_row_builds_lock_key_from_the_right_parameters() {
    let f = Fixture::new(KINDS).await;
    f.branch(xid(1), &["DELETE FROM kind"])
        .await
        .expect("it runs");
    for (sql, values, held) in [
        (
            "UPDATE kind SET note = ? WHERE text = ? AND note <> ?",
            ["1", "5", "2"],
            true,
        ),
        (
            "UPDATE kind SET note = ? WHERE text = ? AND note <> ?",
            ["5", "1", "5"],
            false,
        ),
        (
            "UPDATE kind SET note = $3 WHERE text = $1 AND note <> $2",
            ["5", "1", "2"],
            true,
        ),
        (
            "DELETE FROM kind WHERE note = ? AND number IN (?, ?)",
            ["x", "4", "5"],
            true,
        ),
    ] {
        let mut tx = f.pool.begin_in(xid(2)).await.expect("begin");
        let mut query = sqlx::query(sql);
        for value in values {
            query = query.bind(value);
        }
        let found = query.execute(&mut tx).await.map(drop);
        assert_eq!(is_held(found, sql), held, "{sql} {values:?}");
    }
}
