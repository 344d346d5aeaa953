//! Tests undo records that hold only changed columns, and their effect on other writers' changes.

use super::{Fixture, server, xid};
use crate::{at::codec::UndoRecord, engine::tests::stuck};

impl Fixture {
    /// The values of a single-column query, as strings.
    async fn texts(&self, sql: &'static str) -> Vec<String> {
        sqlx::query_scalar(sql)
            .fetch_all(self.pool.plain())
            .await
            .expect("readable")
    }

    /// For the only undo record: the column names of each table in it, and its uncompressed and
    /// stored sizes.
    async fn record(&self) -> (Vec<String>, usize, usize) {
        let stored: Vec<u8> = sqlx::query_scalar("SELECT rollback_info FROM undo_log")
            .fetch_one(self.pool.plain())
            .await
            .expect("one record");
        let record = UndoRecord::decode(&stored).expect("a valid record");
        let names = record.tables.iter().map(|table| {
            let names = table.columns.iter().map(|column| column.name.to_string());
            names.collect::<Vec<_>>().join(" ")
        });
        (names.collect(), record.encode().len(), stored.len())
    }
}

/// The undo deletes a row temporarily to free its unique value, and must insert it with all its
/// columns.
#[tokio::test]
async fn undo_of_swapped_unique_values_preserves_unrecorded_columns() {
    let f = Fixture::new(
        "CREATE TABLE seats (id INT PRIMARY KEY, seat INT UNIQUE, note TEXT, raw BLOB, ratio DOUBLE,
           bits BIT(9), at TIMESTAMP(6) NULL ON UPDATE CURRENT_TIMESTAMP(6), point GEOMETRY);
         INSERT INTO seats SELECT seq, seq, CONCAT('note ', seq), UNHEX('00ff27'), 1 / 3, b'101',
           '2026-01-01 00:00:00.5', ST_GeomFromText('POINT(1 2)') FROM seq_1_to_3;",
    )
    .await;
    let before = f.dump("seats").await;
    f.branch(
        xid(1),
        &[
            "UPDATE seats SET seat = -seat, at = at",
            "UPDATE seats SET seat = (id % 3) + 1, at = at",
        ],
    )
    .await
    .expect("commit");
    assert_eq!(f.record().await.0, ["id seat at"]);
    f.execute("ALTER TABLE seats ADD COLUMN later TEXT").await;
    f.execute("UPDATE seats SET later = CONCAT('l', id), at = at")
        .await;
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(
        f.texts("SELECT later FROM seats ORDER BY id").await,
        ["l1", "l2", "l3"]
    );
    f.execute("ALTER TABLE seats DROP COLUMN later").await;
    assert_eq!(f.dump("seats").await, before);
}

const TOUCHED: &str = "
CREATE TABLE t (id INT PRIMARY KEY, v INT, w INT,
  touched TIMESTAMP(6) NULL DEFAULT '2026-01-01' ON UPDATE CURRENT_TIMESTAMP(6),
  again DATETIME DEFAULT '2026-01-02' ON UPDATE NOW());
INSERT INTO t (id, v, w) VALUES (1, 1, 1), (2, 2, 2);";

#[tokio::test]
async fn undo_restores_auto_updated_columns() {
    let f = Fixture::new(TOUCHED).await;
    let before = f.dump("t").await;
    f.branch(xid(1), &["UPDATE t SET v = v + 1"])
        .await
        .expect("commit");
    assert_eq!(f.record().await.0, ["id v touched again"]);
    assert_ne!(f.dump("t").await, before);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("t").await, before);
    // This branch assigns the automatically updated columns to themselves, so they do not change.
    f.registrar.release();
    f.branch(
        xid(2),
        &["UPDATE t SET v = v + 1, touched = touched, again = again"],
    )
    .await
    .expect("commit");
    f.execute("UPDATE t SET w = 9, touched = touched, again = again WHERE id = 1")
        .await;
    f.roll_back(xid(2), 1).await.expect("undone");
    f.execute("UPDATE t SET w = 1, touched = touched, again = again WHERE id = 1")
        .await;
    assert_eq!(f.dump("t").await, before);
}

#[tokio::test]
async fn repair_statement_keeps_auto_updated_columns() {
    let f = Fixture::new(TOUCHED).await;
    let before = f.dump("t").await;
    f.branch(
        xid(1),
        &["UPDATE t SET v = 7, touched = touched, again = again WHERE id = 1"],
    )
    .await
    .expect("commit");
    f.execute("UPDATE t SET v = 8, touched = touched, again = again WHERE id = 1")
        .await;
    let (_, _, repair) = stuck(f.roll_back(xid(1), 1).await);
    f.execute(&repair).await;
    assert_eq!(f.dump("t").await, before);
}

/// The column is added after the branch has committed, so the undo record does not hold it.
#[tokio::test]
async fn undo_keeps_auto_updated_column_added_after_branch() {
    let f =
        Fixture::new("CREATE TABLE t (id INT PRIMARY KEY, v INT); INSERT INTO t VALUES (1, 1);")
            .await;
    f.branch(xid(1), &["UPDATE t SET v = 2"])
        .await
        .expect("commit");
    f.execute(
        "ALTER TABLE t ADD COLUMN touched TIMESTAMP(6) NULL DEFAULT '2026-01-01'
           ON UPDATE CURRENT_TIMESTAMP(6)",
    )
    .await;
    f.roll_back(xid(1), 1).await.expect("undone");
    let rows = f.texts("SELECT CONCAT(v, ' ', touched) FROM t").await;
    assert_eq!(rows, ["1 2026-01-01 00:00:00.000000"]);
}

/// In MariaDB, a referenced column needs no unique index.
#[tokio::test]
async fn referenced_columns_are_always_recorded() {
    let f = Fixture::new(
        "CREATE TABLE parent (id INT PRIMARY KEY, code INT UNIQUE, grp INT, note INT, KEY (grp));
         CREATE TABLE child (id INT PRIMARY KEY, grp INT,
           FOREIGN KEY (grp) REFERENCES parent (grp) ON DELETE CASCADE);
         INSERT INTO parent VALUES (1, 1, 1, 1), (2, 2, 2, 2);
         INSERT INTO child VALUES (7, 1), (8, 2);",
    )
    .await;
    let before = f.dump("parent").await;
    f.branch(
        xid(1),
        &[
            "UPDATE parent SET code = -code",
            "UPDATE parent SET code = 3 - id",
        ],
    )
    .await
    .expect("commit");
    assert_eq!(f.record().await.0, ["id code grp"]);
    // One parent is deleted temporarily to free its unique value. That must not cascade to its
    // child.
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("parent").await, before);
    assert_eq!(f.dump("child").await.len(), 2);
}

#[tokio::test]
async fn undo_does_not_cascade_to_rows_added_after_branch() {
    let f = Fixture::new(
        "CREATE TABLE parent (id INT PRIMARY KEY, code INT UNIQUE); INSERT INTO parent VALUES (1, 1);",
    )
    .await;
    f.branch(xid(1), &["UPDATE parent SET code = 2"])
        .await
        .expect("commit");
    f.pool.planner().forget();
    f.execute(
        "CREATE TABLE child (id INT PRIMARY KEY, code INT,
           FOREIGN KEY (code) REFERENCES parent (code) ON UPDATE CASCADE);
         INSERT INTO child VALUES (7, 2);",
    )
    .await;
    let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
    assert!(reason.contains("when it is updated"), "{reason}");
    f.execute("DELETE FROM child").await;
    f.roll_back(xid(1), 1).await.expect("undone");
}

#[tokio::test]
async fn update_of_one_column_in_wide_row_writes_small_undo_record() {
    let columns: Vec<String> = (0..40)
        .map(|i| format!("c{i} VARCHAR(100) DEFAULT (REPEAT('x', 100))"))
        .collect();
    let setup = format!(
        "CREATE TABLE wide (id INT PRIMARY KEY, count INT DEFAULT 0, {});
         INSERT INTO wide (id) VALUES (1);",
        columns.join(", ")
    );
    let mut bytes = Vec::new();
    for full in [true, false] {
        let f = Fixture::with(
            &setup,
            |builder| if full { builder.full_images() } else { builder },
        )
        .await;
        f.branch(xid(1), &["UPDATE wide SET count = count - 1 WHERE id = 1"])
            .await
            .expect("commit");
        let (_, plain, stored) = f.record().await;
        // The record also holds the database's name, whose length varies.
        bytes.push(plain - f.pool.database().len());
        assert_eq!(stored < plain, full, "only full images are compressed");
        f.roll_back(xid(1), 1).await.expect("undone");
    }
    // MySQL writes `int` where MariaDB writes `int(11)`, for each of the two columns.
    let shorter = if server::is_mysql() { 8 } else { 0 };
    assert_eq!(bytes, [6_090 - shorter, 60 - shorter], "full, narrow");
}

#[tokio::test]
async fn repair_statement_recognizes_unchanged_values_of_every_class() {
    let f = Fixture::new(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT, a FLOAT, b DECIMAL(9, 3), c TIMESTAMP(3) NULL,
           d VARCHAR(9) CHARACTER SET latin1 UNIQUE, e BLOB, f ENUM('x', 'y'), g BIT(9), h JSON,
           i GEOMETRY, j /*M! INET6 */ /*!80000 CHAR(9) */, k DATE, l CHAR(4) CHARACTER SET utf16)",
    )
    .await;
    let before = f.dump("t").await;
    let insert = "INSERT INTO t VALUES (1, 1, 0.1, 2.5, '2026-01-01 10:00:00.12', 'é', X'00ff',
        'y', 5, '{\"a\": 1}', POINT(1, 2), '::1', NULL, 'a')";
    f.branch(xid(1), &[insert]).await.expect("commit");
    f.execute("UPDATE t SET v = 2").await;
    let (_, _, repair) = stuck(f.roll_back(xid(1), 1).await);
    f.execute(&format!("SET time_zone = '+05:00'; {repair}"))
        .await;
    assert_eq!(f.dump("t").await, before, "{repair}");
}
