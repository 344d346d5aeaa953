//! Tests locking reads that join tables.

use sqlx::Row as _;

use super::{Fixture, is_held, server, suite::run, xid};

/// The keys of `author` and `book` have the same name, and that of `author` is case-insensitive
/// text.
const SCHEMA: &str = "
CREATE TABLE author (id VARCHAR(9) PRIMARY KEY, name VARCHAR(9), mentor VARCHAR(9));
CREATE TABLE book (id INT PRIMARY KEY, author VARCHAR(9), sold INT);
CREATE TABLE shelf (book INT, place INT, PRIMARY KEY (book, place));
INSERT INTO author VALUES ('a', 'Ann', NULL), ('b', 'Bob', 'a'), ('c', 'Cy', 'b'), ('d', 'Di', NULL);
INSERT INTO book VALUES (1, 'a', 0), (2, 'b', 0), (3, 'B', 0), (4, 'c', 0), (5, 'c', 0);
INSERT INTO shelf VALUES (1, 1), (4, 1);
CREATE VIEW titles AS SELECT DISTINCT id FROM book;
CREATE TABLE heap (book INT)";

/// Creates a fixture in which another transaction may still undo its changes of author a, book 3,
/// book 5 and shelf (4, 2).
async fn fixture() -> Fixture {
    let f = Fixture::new(SCHEMA).await;
    let changes = [
        "UPDATE author SET name = 'Anne' WHERE id = 'a'",
        "UPDATE book SET sold = 1 WHERE id = 3",
        "DELETE FROM book WHERE id = 5",
        "INSERT INTO shelf VALUES (4, 2)",
    ];
    f.branch(xid(1), &changes).await.expect("it runs");
    f
}

/// Whether a locking read has to wait for a row lock. Rolls back explicitly, so that a following
/// NOWAIT finds the local locks released.
async fn waits(f: &Fixture, sql: &str) -> bool {
    let mut tx = f.pool.begin_in(xid(2)).await.expect("begin");
    let read = run(&mut tx, sql).await;
    tx.rollback().await.expect("rollback");
    is_held(read, sql)
}

const JOIN: &str = "SELECT * FROM author a JOIN book b ON b.author = a.id";

#[tokio::test]
async fn locking_read_checks_row_locks_of_every_joined_table() {
    let f = fixture().await;
    let (_, database) = f.url.rsplit_once('/').expect("a database");
    let outer = "SELECT name FROM author LEFT JOIN book ON author = author.id";
    let itself = "SELECT x.id FROM author x JOIN author `y z` ON `y z`.id = x.mentor";
    let nested = "SELECT 1 FROM author a JOIN (book b JOIN shelf s ON s.book = b.id) \
                  ON b.author = a.id";
    let comma = format!("SELECT sold FROM {database}.book, author WHERE author = author.id");
    let right = "SELECT 1 FROM shelf RIGHT JOIN book ON book = id";
    for (query, condition, held) in [
        (JOIN, "WHERE b.id = 1", true),
        (JOIN, "WHERE b.id = 2", false),
        (JOIN, "WHERE b.id = 3", true),
        // The row is missing only until the other transaction rolls back.
        (JOIN, "WHERE b.id = 5", true),
        (JOIN, "WHERE b.id IN (2, 5)", true),
        (JOIN, "WHERE b.id IN (2, 6)", false),
        (outer, "WHERE name = 'Di'", false),
        (outer, "WHERE name = 'Bob'", true),
        (right, "WHERE id = 2", false),
        (right, "WHERE id = 4", true),
        (itself, "WHERE x.name = 'Bob'", true),
        (itself, "WHERE x.name = 'Cy'", false),
        (nested, "WHERE b.id = 4 AND place = 1", false),
        (nested, "WHERE b.id = 4 ORDER BY place DESC LIMIT 1", true),
        (&comma, "AND book.id = 2", false),
        (&comma, "AND book.id = 1", true),
    ] {
        for lock in ["FOR UPDATE", "LOCK IN SHARE MODE", "FOR UPDATE NOWAIT"] {
            let sql = format!("{query} {condition} {lock}");
            assert_eq!(waits(&f, &sql).await, held, "{sql}");
        }
    }
}

#[tokio::test]
async fn write_with_comma_join_waits_for_row_that_it_names_but_does_not_find() {
    let f = fixture().await;
    for write in [
        "UPDATE author a, book b SET sold = 2",
        "DELETE FROM b USING author a, book b",
    ] {
        for (id, held) in [(5, true), (6, false)] {
            let sql = format!("{write} WHERE b.author = a.id AND b.id = {id}");
            assert_eq!(waits(&f, &sql).await, held, "{sql}");
        }
    }
}

#[tokio::test]
async fn skip_locked_omits_joined_row_if_any_source_row_is_locked() {
    let f = fixture().await;
    let mut tx = f.pool.begin_in(xid(2)).await.expect("begin");
    let query = sqlx::query(
        "SELECT b.id FROM book b JOIN author a ON a.id = b.author WHERE sold >= ? \
         ORDER BY b.id FOR UPDATE SKIP LOCKED",
    );
    let rows = query.bind(0).fetch_all(&mut tx).await.expect("it runs");
    let books: Vec<i32> = rows.iter().map(|row| row.get(0)).collect();
    assert_eq!(books, [2, 4]);
}

#[tokio::test]
async fn for_update_of_checks_only_named_tables() {
    if !server::is_mysql() {
        return; // MariaDB has no OF.
    }
    let f = fixture().await;
    for (rest, held) in [
        ("WHERE b.id = 1 FOR UPDATE OF b", false),
        ("WHERE b.id = 1 FOR UPDATE OF `a`", true),
        ("WHERE b.id = 3 FOR SHARE OF a NOWAIT", false),
        ("WHERE b.id = 3 FOR SHARE OF a, b", true),
        ("WHERE b.id = 3 FOR UPDATE OF a FOR SHARE OF b", true),
        (
            "JOIN titles t ON t.id = b.id WHERE b.id = 2 FOR UPDATE OF b",
            false,
        ),
        ("JOIN (SELECT 3 AS n) d ON n = b.id FOR UPDATE OF b", true),
    ] {
        let sql = format!("{JOIN} {rest}");
        assert_eq!(waits(&f, &sql).await, held, "{sql}");
    }
}

#[tokio::test]
async fn locking_read_of_unidentifiable_rows_is_refused() {
    let f = Fixture::new(SCHEMA).await;
    for (rest, reason) in [
        (
            "JOIN titles t ON t.id = b.id FOR UPDATE",
            "not an updatable view",
        ),
        ("JOIN heap ON book = b.id FOR UPDATE", "no primary key"),
        ("JOIN (SELECT 3 AS n) d FOR UPDATE", "other than a plain"),
        (
            "JOIN (SELECT 3 AS n) d FOR UPDATE OF d",
            "other than a plain",
        ),
        ("FOR UPDATE OF a SKIP LOCKED FOR SHARE OF b", "differ"),
        ("GROUP BY a.id FOR UPDATE SKIP LOCKED", "grouping"),
        ("FOR UPDATE OF a,", "not at the end"),
    ] {
        let sql = format!("{JOIN} {rest}");
        let error = f.branch(xid(1), &[&sql]).await.expect_err(&sql);
        assert!(error.to_string().contains(reason), "{sql}: {error}");
    }
}
