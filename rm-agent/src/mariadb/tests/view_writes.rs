//! Tests writes and locking reads through views.

use sqlx::{Executor as _, mysql::MySqlQueryResult};

use super::{Fixture, is_held, suite::run, xid};
use crate::Error;

const SCHEMA: &str = "
CREATE TABLE item (secret INT DEFAULT 7, id INT PRIMARY KEY AUTO_INCREMENT, code VARCHAR(9) UNIQUE,
  price INT DEFAULT 1, stock INT DEFAULT 0);
INSERT INTO item VALUES (1, 1, 'a', 10, 1), (2, 2, 'b', 20, 2), (3, 3, 'c', 300, 3);
CREATE TABLE part (id INT PRIMARY KEY, item INT, FOREIGN KEY (item) REFERENCES item (id) ON DELETE CASCADE);
INSERT INTO part VALUES (1, 1), (2, 2);
CREATE TABLE word (word VARCHAR(9) PRIMARY KEY, n INT);
INSERT INTO word VALUES ('a', 1), ('b', 2);
CREATE VIEW cheap AS SELECT code, id, price FROM item WHERE price < 100 WITH CHECK OPTION;
CREATE VIEW swapped (id, stock, price) AS SELECT i.id, i.price, i.stock FROM item i;
CREATE VIEW taxed AS SELECT id, price, ROUND(price * 1.2, 0) AS gross FROM item ORDER BY price;
CREATE VIEW words AS SELECT * FROM word";

const TABLES: &[&str] = &["item", "part", "word"];

#[tokio::test]
async fn writes_through_views_match_plain_session_and_are_undone() {
    let (f, plain) = (Fixture::new(SCHEMA).await, Fixture::new(SCHEMA).await);
    let before = f.dumps(TABLES).await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
    for sql in [
        "UPDATE cheap SET price = price + 1",
        "UPDATE cheap SET price = 500 WHERE id = 1",
        "UPDATE cheap AS c SET code = 'x' ORDER BY c.price DESC LIMIT 1",
        "UPDATE cheap SET price = 0 WHERE id = 3",
        "UPDATE swapped SET stock = stock + 2 WHERE price > 1",
        "UPDATE taxed SET price = 12 WHERE gross < 20",
        "UPDATE part, cheap SET price = 5 WHERE part.item = cheap.id AND part.id = 2",
        "INSERT INTO cheap (code) VALUES ('d'), ('e')",
        "INSERT INTO cheap VALUES ('f', 20, 3), ('g', 21, 4)",
        "INSERT INTO swapped SET stock = 8",
        "INSERT INTO words VALUES ('c', 3)",
        "UPDATE words SET n = 9 WHERE word = 'A'",
        "DELETE FROM words WHERE n < 9",
        "DELETE c FROM cheap c JOIN part ON part.item = c.id WHERE part.id = 1",
        "DELETE FROM cheap",
    ] {
        let result = |done: Result<MySqlQueryResult, sqlx::Error>| match done {
            Ok(done) => Some((done.rows_affected(), done.last_insert_id())),
            Err(error) if error.to_string().contains("CHECK OPTION") => None,
            Err(error) => panic!("{sql}: {error}"),
        };
        let expected = result(plain.pool.plain().execute(sqlx::query(sql)).await);
        assert_eq!(
            result(tx.execute(sqlx::query(sql)).await),
            expected,
            "{sql}"
        );
    }
    tx.commit().await.expect("commit");
    assert_eq!(f.dumps(TABLES).await, plain.dumps(TABLES).await);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dumps(TABLES).await, before);
}

#[tokio::test]
async fn view_and_table_share_row_locks() {
    let f = Fixture::new(SCHEMA).await;
    let changes = [
        "UPDATE cheap SET price = 2 WHERE id = 1",
        "UPDATE item SET price = 200 WHERE id = 2",
        "UPDATE word SET n = 0 WHERE word = 'a'",
    ];
    f.branch(xid(1), &changes).await.expect("it runs");
    for (sql, held) in [
        ("SELECT * FROM item WHERE id = 1 FOR UPDATE", true),
        ("SELECT * FROM taxed WHERE id = 1 FOR UPDATE", true),
        ("SELECT * FROM taxed WHERE id = 3 FOR UPDATE", false),
        ("SELECT COUNT(*) FROM cheap FOR UPDATE", true),
        ("SELECT * FROM words w WHERE n = 0 FOR UPDATE", true),
        // Row 2 returns to the view if the other transaction rolls back.
        ("DELETE FROM cheap WHERE id = 2", true),
        ("DELETE FROM cheap WHERE id = 3", false),
    ] {
        let mut tx = f.pool.begin_in(xid(2)).await.expect("begin");
        assert_eq!(is_held(run(&mut tx, sql).await, sql), held, "{sql}");
        tx.rollback().await.expect("rollback");
    }
}

#[tokio::test]
async fn write_planned_before_its_view_was_redefined_fails_and_can_be_retried() {
    for sql in [
        "UPDATE words SET n = n + 1",
        "INSERT INTO words VALUES ('z', 1)",
    ] {
        let f = Fixture::new(&format!(
            "{SCHEMA}; CREATE TABLE copy LIKE word; INSERT INTO copy SELECT * FROM word"
        ))
        .await;
        let before = f.dumps(&["word", "copy"]).await;
        let mut tx = f.pool.begin_in(xid(1)).await.expect("begin");
        run(&mut tx, sql).await.expect("planned");
        tx.rollback().await.expect("rollback");
        f.execute("CREATE OR REPLACE VIEW words AS SELECT * FROM copy")
            .await;
        // On a slow machine the plan may have expired, and the first attempt succeeds.
        if let Err(error) = f.branch(xid(1), &[sql]).await {
            let own = Error::from_sqlx(&error);
            assert!(matches!(own, Some(Error::TableChanged { .. })), "{error}");
            f.branch(xid(1), &[sql]).await.expect("planned again");
        }
        assert_ne!(f.dump("copy").await, before[1]);
        f.roll_back(xid(1), 1).await.expect("undone");
        assert_eq!(f.dumps(&["word", "copy"]).await, before);
    }
}

#[tokio::test]
async fn view_that_is_redefined_after_a_branch_has_read_is_noticed() {
    let f = Fixture::new(&format!(
        "{SCHEMA}; CREATE TABLE copy LIKE word; INSERT INTO copy SELECT * FROM word"
    ))
    .await;
    let (before, update) = (f.dump("copy").await, "UPDATE words SET n = n + 1");
    f.branch(xid(1), &[update]).await.expect("planned");
    f.roll_back(xid(1), 1).await.expect("undone");
    let mut tx = f.pool.begin_in(xid(2)).await.expect("begin");
    run(&mut tx, "SELECT * FROM part").await.expect("reads");
    f.execute("CREATE OR REPLACE VIEW words AS SELECT * FROM copy")
        .await;
    let _ = run(&mut tx, update).await;
    if tx.commit().await.is_ok() {
        f.roll_back(xid(2), 1).await.expect("undone");
    }
    assert_eq!(f.dump("copy").await, before);
}

#[tokio::test]
async fn other_writes_through_views_are_refused() {
    let f = Fixture::new(SCHEMA).await;
    let complex = "not an updatable view of one table";
    for (number, (definition, sql, reason)) in [
        (
            "SELECT code, price FROM item",
            "DELETE FROM {}",
            "lacks the primary key column id",
        ),
        (
            "SELECT id + 0 AS id, price FROM item",
            "DELETE FROM {}",
            "lacks the primary key column id",
        ),
        (
            "SELECT id, code AS c FROM item",
            "DELETE FROM {}",
            "renames the key column code",
        ),
        (
            "SELECT id, item AS i FROM part",
            "DELETE FROM {}",
            "renames the key column item",
        ),
        (
            "SELECT item.id, price FROM item, part",
            "UPDATE {} SET price = 1",
            complex,
        ),
        (
            "SELECT id, MAX(price) p FROM item GROUP BY id",
            "SELECT * FROM {} FOR UPDATE",
            complex,
        ),
        (
            "SELECT id, SUM(price) OVER () p FROM item",
            "SELECT * FROM {} FOR UPDATE",
            complex,
        ),
        (
            "SELECT id FROM item WHERE id IN (SELECT item FROM part)",
            "DELETE FROM {}",
            complex,
        ),
        ("SELECT id FROM cheap", "DELETE FROM {}", "it is a VIEW"),
        (
            "SELECT id FROM item",
            "UPDATE {} SET id = 9",
            "change the primary key",
        ),
        (
            "SELECT id FROM item",
            "REPLACE INTO {} VALUES (1)",
            "REPLACE",
        ),
        (
            "SELECT id FROM item",
            "INSERT IGNORE INTO {} VALUES (1)",
            "IGNORE",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        f.execute(&format!("CREATE VIEW v{number} AS {definition}"))
            .await;
        let sql = sql.replace("{}", &format!("v{number}"));
        let error = f.branch(xid(1), &[&sql]).await.expect_err(definition);
        assert!(error.to_string().contains(reason), "{definition}: {error}");
    }
}
