//! Tests tables with a unique index on an expression.

use super::{Fixture, xid};
use crate::{Error, RefusalCode};

const SCHEMA: &str = r#"
CREATE TABLE person (id INTEGER PRIMARY KEY, email TEXT, seen INT);
CREATE UNIQUE INDEX person_email ON person (lower(email));
INSERT INTO person VALUES (1, 'Ann@x', 0), (2, 'Bob@x', 0), (3, NULL, 0);
CREATE TABLE page (site INT, "Its Path" TEXT, gone INT, hits INT);
CREATE UNIQUE INDEX "page (path)" ON page ('site', trim([its path], '/') DESC) WHERE gone IS NULL;
INSERT INTO page VALUES (1, '/a', NULL, 0), (2, 'a/', NULL, 0), (1, 'a', 1, 0);
CREATE TABLE event (name TEXT PRIMARY KEY, body TEXT, data AS (json(body))) WITHOUT ROWID;
CREATE UNIQUE INDEX event_id ON event (data ->> 'id');
INSERT INTO event VALUES ('a', '{"id": 1}'), ('b', '{"id": 2}');
CREATE TABLE reading (id INTEGER PRIMARY KEY, v);
CREATE UNIQUE INDEX reading_text ON reading (CAST(v AS TEXT));
INSERT INTO reading VALUES (1, 1);
CREATE TABLE leader (id INTEGER PRIMARY KEY, active INT);
CREATE UNIQUE INDEX one_leader ON leader ((0)) WHERE active;
INSERT INTO leader VALUES (1, 1), (2, 0);"#;

const TABLES: &[&str] = &["person", "page", "event", "reading", "leader"];

#[tokio::test]
async fn writes_to_table_with_expression_index_are_undone() {
    let f = Fixture::new(SCHEMA).await;
    let before = f.dumps(TABLES).await;
    let branches: [&[&str]; 10] = [
        &["INSERT INTO person VALUES (4, 'Eve@x', 0), (5, NULL, 0)"],
        &["UPDATE person SET email = upper(email)"],
        &["DELETE FROM person WHERE lower(email) = 'ann@x'"],
        &["REPLACE INTO person VALUES (9, 'ANN@X', 1)"],
        &["UPDATE OR REPLACE person SET email = 'bob@X' WHERE id = 1"],
        &["INSERT INTO person VALUES (9, 'ANN@X', 1) \
           ON CONFLICT (lower(email)) DO UPDATE SET seen = seen + 1"],
        // Neither row can be restored while the other holds its old value.
        &[
            "UPDATE person SET email = NULL WHERE id = 1",
            "UPDATE person SET email = 'ANN@x' WHERE id = 2",
            "UPDATE person SET email = 'BOB@x' WHERE id = 1",
        ],
        &[
            "UPDATE page SET gone = 2 WHERE gone IS NULL",
            "UPDATE page SET gone = NULL WHERE gone = 1",
        ],
        &[r#"REPLACE INTO event VALUES ('c', '{"id":2}')"#],
        &["UPDATE leader SET active = 1 - active"],
    ];
    for (number, statements) in (1..).zip(branches) {
        let done = f.branch(xid(number), statements).await;
        done.unwrap_or_else(|error| panic!("{statements:?}: {error}"));
        assert_ne!(f.dumps(TABLES).await, before, "{statements:?}");
        let undone = f.roll_back(xid(number), 1).await;
        undone.unwrap_or_else(|error| panic!("{statements:?}: {error:?}"));
        f.registrar.end(xid(number));
        assert_eq!(f.dumps(TABLES).await, before, "{statements:?}");
    }
}

/// Conflicting pairs of statements. The first can still be undone when the second runs.
const CONFLICTS: &[[&str; 2]] = &[
    // The second statement takes a value that the undo of the first needs.
    [
        "DELETE FROM person WHERE id = 1",
        "INSERT INTO person VALUES (9, 'aNN@x', 0)",
    ],
    [
        "UPDATE person SET email = NULL WHERE id = 1",
        "UPDATE person SET email = 'ann@x' WHERE id = 3",
    ],
    [
        "UPDATE page SET gone = 2 WHERE rowid = 1",
        "UPDATE page SET gone = NULL WHERE rowid = 3",
    ],
    [
        "UPDATE page SET site = 7 WHERE rowid = 1",
        "UPDATE page SET site = 1 WHERE rowid = 2",
    ],
    [
        "UPDATE page SET \"Its Path\" = 'b' WHERE rowid = 1",
        "INSERT INTO page VALUES (1, '/a/', NULL, 0)",
    ],
    [
        r#"UPDATE event SET body = '{"id": 3}' WHERE name = 'a'"#,
        r#"UPDATE event SET body = '{"id": 1}' WHERE name = 'b'"#,
    ],
    [
        "UPDATE reading SET v = 1.0",
        "INSERT INTO reading VALUES (2, '1')",
    ],
    [
        "UPDATE leader SET active = 0 WHERE id = 1",
        "UPDATE leader SET active = 1 WHERE id = 2",
    ],
    // The second statement conflicts with a value that the undo of the first would free.
    [
        "INSERT INTO person VALUES (8, 'Eve@x', 0)",
        "INSERT INTO person VALUES (9, 'eve@x', 0)",
    ],
    [
        "INSERT INTO person VALUES (8, 'Eve@x', 0)",
        "INSERT OR IGNORE INTO person (email) VALUES ('eve@x')",
    ],
    [
        "INSERT INTO person VALUES (8, 'Eve@x', 0)",
        "UPDATE person SET email = 'EVE@x' WHERE id = 2",
    ],
];

const INDEPENDENT: &[[&str; 2]] = &[
    [
        "UPDATE person SET email = 'c@x' WHERE id = 1",
        "UPDATE person SET seen = 1, email = email WHERE id = 2",
    ],
    [
        "DELETE FROM page WHERE rowid = 1",
        "UPDATE page SET hits = 1 WHERE rowid = 2",
    ],
    [
        "DELETE FROM person WHERE id = 1",
        "DELETE FROM person WHERE id = 77",
    ],
    ["DELETE FROM person", "DELETE FROM event"],
];

#[tokio::test]
async fn branches_conflict_only_if_both_affect_expression_index() {
    let conflicts = CONFLICTS.iter().map(|pair| (pair, true));
    for (&[first, second], waits) in conflicts.chain(INDEPENDENT.iter().map(|pair| (pair, false))) {
        let f = Fixture::new(SCHEMA).await;
        f.branch(xid(1), &[first]).await.expect(first);
        let waited = match f.branch(xid(2), &[second]).await {
            Ok(()) => false,
            Err(error) => match Error::from_sqlx(&error) {
                Some(Error::Refused(refused)) => refused.code == RefusalCode::LockWaitTimedOut,
                _ => panic!("{second}: {error}"),
            },
        };
        assert_eq!(waited, waits, "{first}; {second}");
        f.roll_back(xid(1), 1).await.expect(first);
    }
}
