//! Tests escrow columns, and columns that other writers may change (`merge_column`), on MariaDB.

use super::{Fixture, phase_two, xid};
use crate::engine::phase_two::finish::PhaseTwoError;

const STOCK: &str = "
CREATE TABLE stock (product INT PRIMARY KEY, count INT NOT NULL, sold BIGINT UNSIGNED DEFAULT 0,
  note VARCHAR(9) UNIQUE);
CREATE VIEW plenty AS SELECT product, count FROM stock WHERE count >= 8;
INSERT INTO stock VALUES (1, 10, 0, NULL), (2, 20, 0, NULL);";

async fn fixture() -> Fixture {
    Fixture::with(STOCK, |builder| {
        builder
            .escrow_column("stock", "count", 0..=100)
            .escrow_column("stock", "sold", 0..=i64::MAX)
    })
    .await
}

const TAKE: &str =
    "UPDATE stock SET Count = count - 3, sold = sold + 3 WHERE product = 1 AND count >= 3";

async fn rows(f: &Fixture) -> Vec<(i32, i32, u64)> {
    sqlx::query_as("SELECT product, count, sold FROM stock ORDER BY product")
        .fetch_all(f.pool.plain())
        .await
        .expect("readable")
}

/// The amount in `count - ?` and the bound in `count >= ?` must be equal for an escrow update,
/// which depends on the parameters' values.
#[tokio::test]
async fn escrow_lock_requires_equal_delta_and_bound_parameters() {
    let f = fixture().await;
    let take = "UPDATE stock SET count = count - ? WHERE product = ? AND count >= ?";
    for (number, least, exclusive) in [(1, 3, 0), (2, 4, 1)] {
        let mut tx = f.pool.begin_in(xid(number)).await.expect("begin");
        let query = sqlx::query(take).bind(3).bind(1).bind(least);
        query.execute(&mut tx).await.expect("update");
        tx.commit().await.expect("commit");
        let asked = f.registrar.last().expect("registered");
        let locks = (asked.row_locks.len(), asked.escrow_locks.len());
        assert_eq!(locks, (exclusive, 1 - exclusive), "{least}");
    }
    assert_eq!(rows(&f).await[0], (1, 4, 0));
}

#[tokio::test]
async fn non_additive_write_locks_an_escrow_row_exclusively() {
    for statements in [
        &["UPDATE stock SET count = 5 WHERE product = 1"][..],
        &["UPDATE stock SET count = count - 1 WHERE product = 1 AND count = 10"],
        &["UPDATE stock SET count = count - 1 ORDER BY count LIMIT 1"],
        &["UPDATE plenty SET count = count - 1 WHERE product = 1"],
        &["UPDATE stock SET count = count - 1 WHERE product = 1 AND count >= 2"],
        &[TAKE, "UPDATE stock SET count = 5 WHERE product = 1"],
        &["UPDATE stock SET count = 5 WHERE product = 1", TAKE],
        &[TAKE, "DELETE FROM stock WHERE product = 1"],
    ] {
        let f = fixture().await;
        f.branch(xid(1), statements).await.expect("commit");
        let asked = f.registrar.last().expect("registered");
        let locks = (asked.row_locks.len(), asked.escrow_locks.len());
        assert_eq!(locks, (1, 0), "{statements:?}");
        f.roll_back(xid(1), 1).await.expect("undone");
        assert_eq!(rows(&f).await[0], (1, 10, 0), "{statements:?}");
    }
}

#[tokio::test]
async fn unsuitable_escrow_column_is_refused() {
    for (table, part) in [
        ("c VARCHAR(9)", "is not a smallint, integer or bigint"),
        ("c INT ZEROFILL", "is declared ZEROFILL"),
        ("c INT UNIQUE", "is part of a key or a unique index"),
        (
            "c INT, d INT GENERATED ALWAYS AS (c + 1) STORED",
            "in a table with a generated column",
        ),
    ] {
        let sql =
            format!("CREATE TABLE t (id INT PRIMARY KEY, {table}); INSERT INTO t (id) VALUES (1)");
        let f = Fixture::with(&sql, |builder| builder.escrow_column("t", "c", 0..=9)).await;
        let error = f
            .branch(xid(1), &["UPDATE t SET c = NULL"])
            .await
            .expect_err("refused");
        assert!(error.to_string().contains(part), "{error}");
    }
}

#[tokio::test]
async fn undo_keeps_other_writers_changes_to_columns_listed_with_merge_column() {
    let f = Fixture::with(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT, note VARCHAR(9), seen INT DEFAULT 0);
         INSERT INTO t VALUES (1, 10, 'a', 0), (2, 20, 'b', 0);
         CREATE TRIGGER seen BEFORE UPDATE ON t FOR EACH ROW SET NEW.seen = OLD.seen + 1;",
        |builder| {
            builder
                .allow_trigger("t", "seen")
                .merge_column("t", "note")
                .merge_column("t", "seen")
        },
    )
    .await;
    f.branch(xid(1), &["UPDATE t SET v = v - 1, note = 'mine'"])
        .await
        .expect("commit");
    f.execute("UPDATE t SET note = 'theirs' WHERE id = 1").await;
    f.roll_back(xid(1), 1).await.expect("merged");
    let found: Vec<(i32, String)> = sqlx::query_as("SELECT v, note FROM t ORDER BY id")
        .fetch_all(f.pool.plain())
        .await
        .expect("readable");
    assert_eq!(found, [(10, "theirs".to_owned()), (20, "b".to_owned())]);
    // Another writer's change to a column that is not listed with `merge_column` is a dirty write.
    f.registrar.release();
    f.branch(xid(2), &["UPDATE t SET v = 0 WHERE id = 1"])
        .await
        .expect("commit");
    f.execute("UPDATE t SET v = 7 WHERE id = 1").await;
    let key = super::BranchKey {
        xid: xid(2),
        branch: 1,
    };
    let result = phase_two::roll_back(&f.pool, key, true, super::UndoPolicy::Check).await;
    assert!(
        matches!(result, Err(PhaseTwoError::Stuck { .. })),
        "{result:?}"
    );
}
