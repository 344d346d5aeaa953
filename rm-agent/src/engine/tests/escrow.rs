//! Tests escrow columns under concurrent transactions.

use super::{Fixture, own, stuck, xa::Server, xid};
use crate::{ColumnDelta, Error};

const STOCK: &str = "
CREATE TABLE stock (product INT PRIMARY KEY, count INT NOT NULL, sold BIGINT DEFAULT 0,
  note VARCHAR(9));
INSERT INTO stock VALUES (1, 10, 0, NULL), (2, 20, 0, NULL);";

const TAKE: &str =
    "UPDATE stock SET count = count - 3, sold = sold + 3 WHERE product = 1 AND count >= 3";

async fn fixture<DB: Server>() -> Fixture<DB> {
    Fixture::with(STOCK, |builder| {
        builder
            .escrow_column("stock", "count", 0..=100)
            .escrow_column("stock", "sold", 0..=i64::MAX)
    })
    .await
}

impl<DB: Server> Fixture<DB> {
    /// Each product's remaining and sold quantities.
    async fn left_and_sold(&self) -> Vec<String> {
        self.rows("SELECT count, sold FROM stock ORDER BY product")
            .await
    }

    /// The numbers of exclusive row locks and escrow locks that the last branch took.
    fn locks(&self) -> (usize, usize) {
        let asked = self.registrar.last().expect("registered");
        (asked.row_locks.len(), asked.escrow_locks.len())
    }

    fn deltas(&self) -> Vec<ColumnDelta> {
        let asked = self.registrar.last().expect("registered");
        asked.escrow_locks[0].columns.clone()
    }
}

fn delta(column: &str, delta: i64, value: i64, upper: i64) -> ColumnDelta {
    ColumnDelta {
        column: column.into(),
        delta,
        value,
        lower: 0,
        upper,
    }
}

pub(super) async fn escrow_undo_keeps_additions_of_other_transactions<DB: Server>() {
    let f = fixture::<DB>().await;
    f.branch(xid(1), &[TAKE]).await.expect("commits");
    assert_eq!(f.locks(), (0, 1));
    let changed = [delta("count", -3, 7, 100), delta("sold", 3, 3, i64::MAX)];
    assert_eq!(f.deltas(), changed);
    // A real coordinator grants escrow locks to several transactions; the mock ignores them.
    let more = "UPDATE stock SET count = count + 1 WHERE product = 1";
    f.branch(xid(2), &[TAKE]).await.expect("commits");
    f.branch(xid(3), &[more]).await.expect("commits");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.left_and_sold().await, ["8,3", "20,0"]);
    f.roll_back(xid(1), 1).await.expect("done before");
    f.roll_back(xid(3), 1).await.expect("undone");
    f.roll_back(xid(2), 1).await.expect("undone");
    assert_eq!(f.left_and_sold().await, ["10,0", "20,0"]);
}

pub(super) async fn zero_escrow_delta_does_not_conflict<DB: Server>() {
    let f = fixture::<DB>().await;
    let add = |number: i32| format!("UPDATE stock SET count = count + {number} WHERE product = 1");
    f.branch(xid(1), &[&add(5)]).await.expect("commits");
    f.branch(xid(2), &[&add(0)])
        .await
        .expect("no lock conflict");
    // A change of zero still takes an escrow lock, so that no other transaction can delete the row.
    assert_eq!(f.deltas(), [delta("count", 0, 15, 100)]);
    let nothing = [add(7), add(-7)];
    f.branch(xid(3), &[&nothing[0], &nothing[1]])
        .await
        .expect("no lock conflict");
    f.roll_back(xid(2), 1).await.expect("undone");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.left_and_sold().await[0], "10,0");
}

pub(super) async fn escrow_row_that_was_found_is_not_checked_as_missing<DB: Server>() {
    let f = fixture::<DB>().await;
    let take = [
        "UPDATE stock SET count = count - 1 WHERE product IN (1, 1)",
        "UPDATE stock SET count = count - 1 WHERE product IN (1, 99)",
    ];
    f.branch(xid(1), &take).await.expect("commits");
    f.branch(xid(2), &take).await.expect("no lock conflict");
}

pub(super) async fn escrow_delta_is_undone_even_if_the_row_matches_its_before_image<DB: Server>() {
    let f = fixture::<DB>().await;
    for (number, sign) in [(1, '-'), (2, '+')] {
        let add = format!("UPDATE stock SET count = count {sign} 3 WHERE product = 1");
        f.branch(xid(number), &[&add]).await.expect("commits");
    }
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.left_and_sold().await[0], "13,0");
}

pub(super) async fn non_additive_write_locks_an_escrow_row_exclusively<DB: Server>() {
    for statements in [
        &["UPDATE stock SET count = 5 WHERE product = 1"][..],
        &["UPDATE stock SET count = count - 1, note = 'x' WHERE product = 1"],
        &["UPDATE stock SET count = count - 1 WHERE product = 1 AND count = 10"],
        &[TAKE, "UPDATE stock SET note = 'x' WHERE product = 1"],
        &["UPDATE stock SET note = 'x' WHERE product = 1", TAKE],
        &[TAKE, "DELETE FROM stock WHERE product = 1"],
    ] {
        let f = fixture::<DB>().await;
        f.branch(xid(1), statements).await.expect("commits");
        assert_eq!(f.locks(), (1, 0), "{statements:?}");
        f.roll_back(xid(1), 1).await.expect("undone");
        assert_eq!(f.left_and_sold().await[0], "10,0", "{statements:?}");
    }
}

pub(super) async fn escrow_additions_in_one_branch_merge_into_one_delta<DB: Server>() {
    let f = fixture::<DB>().await;
    let more = "UPDATE stock SET count = count + 1";
    f.branch(xid(1), &[TAKE, more, "SAVEPOINT s", TAKE, "ROLLBACK TO s"])
        .await
        .expect("commits");
    assert_eq!(f.locks(), (0, 2));
    let changed = [delta("count", -2, 8, 100), delta("sold", 3, 3, i64::MAX)];
    assert_eq!(f.deltas(), changed);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.left_and_sold().await, ["10,0", "20,0"]);
}

pub(super) async fn escrow_bounds_are_enforced<DB: Server>() {
    let f = fixture::<DB>().await;
    let more = "UPDATE stock SET count = count + 91 WHERE product = 1";
    let error = f.branch(xid(1), &[more]).await.expect_err("101");
    let own = own(&error);
    assert!(matches!(own, Error::OutOfBounds { value: 101, .. }));
    let text = own.to_string();
    let end = "stock.count would become 101, but must be between 0 and 100";
    assert!(text.ends_with(end), "{text}");
    // A value that is already out of bounds cannot get an escrow lock, so the row is locked
    // exclusively.
    f.execute("UPDATE stock SET count = 200 WHERE product = 1")
        .await;
    let less = "UPDATE stock SET count = count - 1 WHERE product = 1";
    f.branch(xid(2), &[less]).await.expect("commits");
    assert_eq!(f.locks(), (1, 0));
}

pub(super) async fn escrow_undo_is_stuck_if_the_row_is_gone_or_would_overflow<DB: Server>() {
    for (foreign, part) in [
        ("DELETE FROM stock WHERE product = 1", "now (no row)"),
        (
            "UPDATE stock SET count = 2147483647 WHERE product = 1",
            "now 2147483647",
        ),
    ] {
        let f = fixture::<DB>().await;
        f.branch(xid(1), &[TAKE]).await.expect("commits");
        f.execute(foreign).await;
        let before = f.dump("stock").await;
        let (reason, difference, _) = stuck(f.roll_back(xid(1), 1).await);
        // Some databases detect that the undo overflows the column only after writing it, in the
        // same local transaction.
        let told = difference.contains(part) || reason.contains("cannot hold the required number");
        assert!(told, "{reason}: {difference}");
        assert_eq!(f.dump("stock").await, before, "{foreign}");
    }
}

pub(super) async fn a_column_that_cannot_be_in_escrow_is_refused<DB: Server>() {
    for (table, part) in [
        ("c VARCHAR(9)", "is not a smallint, integer or bigint"),
        ("c INT UNIQUE", "is part of a key or a unique index"),
        (
            "c INT, d INT GENERATED ALWAYS AS (c + 1) STORED",
            "in a table with a generated column",
        ),
    ] {
        let sql =
            format!("CREATE TABLE t (id INT PRIMARY KEY, {table}); INSERT INTO t (id) VALUES (1)");
        let f = Fixture::<DB>::with(&sql, |builder| builder.escrow_column("t", "c", 0..=9)).await;
        let refused = f.branch(xid(1), &["UPDATE t SET c = NULL"]).await;
        let error = refused.expect_err("refused").to_string();
        assert!(error.contains(part), "{error}");
    }
}
