//! Tests tables in which a unique index takes the place of the primary key.

use super::{Fixture, is_held, suite::stuck, xid};

const SCHEMA: &str = "
CREATE TABLE link (a INT NOT NULL, b INT NOT NULL, note VARCHAR(9), UNIQUE link_ab (a, b), KEY (b));
INSERT INTO link VALUES (1, 1, 'x'), (1, 2, NULL), (2, 1, 'z');
CREATE TABLE tag (alias VARCHAR(9), name VARCHAR(9) NOT NULL, place INT NOT NULL,
  UNIQUE a_nullable (alias), UNIQUE z_name (name), UNIQUE b_place (place));
INSERT INTO tag VALUES (NULL, 'Red', 1), (NULL, 'Blue', 2);
CREATE TABLE ticket (id INT NOT NULL AUTO_INCREMENT UNIQUE, v INT);
INSERT INTO ticket (v) VALUES (1), (1)";

const TABLES: &[&str] = &["link", "tag", "ticket"];

#[tokio::test]
async fn writes_to_table_keyed_by_unique_index_are_undone() {
    let f = Fixture::new(SCHEMA).await;
    let before = f.dumps(TABLES).await;
    let branches: [&[&str]; 11] = [
        &["INSERT INTO link VALUES (3, 1, 'n'), (3, 2, NULL)"],
        &["INSERT IGNORE INTO link VALUES (1, 1, 'n'), (4, 4, 'n')"],
        &["INSERT INTO link VALUES (1, 2, 'n') ON DUPLICATE KEY UPDATE note = 'again'"],
        &["UPDATE link SET b = b + 10 WHERE a = 1"],
        &["DELETE FROM link WHERE b = 1"],
        &["UPDATE link JOIN tag ON place = a SET link.note = name"],
        &["UPDATE tag SET name = 'RED', alias = 'r' WHERE name = 'red'"],
        &["REPLACE INTO tag VALUES ('b', 'BLUE', 1)"],
        &[
            "UPDATE tag SET place = 9 WHERE place = 1",
            "UPDATE tag SET place = 1 WHERE place = 2",
            "UPDATE tag SET place = 2 WHERE place = 9",
        ],
        &["INSERT INTO ticket (v) VALUES (1), (2)"],
        &["DELETE FROM ticket ORDER BY id LIMIT 1"],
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

/// While a branch can still be undone, the test adds an index that sorts first by name, and then a
/// primary key.
#[tokio::test]
async fn row_locks_still_conflict_after_index_changes() {
    let f = Fixture::new(SCHEMA).await;
    let before = f.dumps(TABLES).await;
    let changes = [
        "UPDATE link SET note = 'y' WHERE a = 1 AND b = 1",
        "DELETE FROM tag WHERE name = 'Red'",
    ];
    f.branch(xid(1), &changes).await.expect("it runs");
    for change in [
        "",
        "ALTER TABLE link ADD UNIQUE a_first (b, a, note)",
        "ALTER TABLE link ADD PRIMARY KEY (a, b), DROP INDEX link_ab; \
         ALTER TABLE tag ADD PRIMARY KEY (name), DROP INDEX z_name",
    ] {
        f.execute(change).await;
        f.pool.planner().forget();
        for (sql, held) in [
            ("DELETE FROM link WHERE note = 'y'", true),
            ("SELECT * FROM link WHERE a = 1 FOR UPDATE", true),
            ("SELECT * FROM link WHERE a = 2 FOR UPDATE", false),
            ("INSERT INTO tag VALUES (NULL, 'RED', 7)", true),
            ("INSERT INTO tag VALUES (NULL, 'Pink', 1)", true),
            ("SELECT * FROM tag WHERE name = 'red' FOR UPDATE", true),
            ("SELECT * FROM tag WHERE name = 'blue' FOR UPDATE", false),
        ] {
            let met = f.branch(xid(2), &[sql]).await;
            assert_eq!(is_held(met, sql), held, "{change}: {sql}");
        }
    }
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dumps(TABLES).await, before);
}

#[tokio::test]
async fn undo_is_stuck_if_key_is_no_longer_unique() {
    let f = Fixture::new(SCHEMA).await;
    let insert = "INSERT INTO link VALUES (7, 7, 'same')";
    f.branch(xid(1), &[insert]).await.expect("it runs");
    f.execute(&format!("ALTER TABLE link DROP INDEX link_ab; {insert}"))
        .await;
    let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
    assert!(reason.contains("no longer unique"), "{reason}");
    assert_eq!(f.number("SELECT COUNT(*) FROM link WHERE a = 7").await, 2);
}

#[tokio::test]
async fn nullable_prefix_or_non_unique_index_cannot_replace_primary_key() {
    let f = Fixture::new("").await;
    for (number, columns) in [
        "a INT UNIQUE",
        "a INT NOT NULL, b INT, UNIQUE (a, b)",
        "a VARCHAR(9) NOT NULL, UNIQUE (a(3))",
        "a INT NOT NULL, KEY (a)",
    ]
    .into_iter()
    .enumerate()
    {
        f.execute(&format!("CREATE TABLE t{number} ({columns})"))
            .await;
        let delete = format!("DELETE FROM t{number}");
        let error = f.branch(xid(1), &[&delete]).await.expect_err(columns);
        assert!(error.to_string().contains("no primary key"), "{error}");
    }
}
