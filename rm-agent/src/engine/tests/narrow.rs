//! Tests undo records that hold only changed columns, and their effect on other writers' changes.

use super::{Fixture, stuck, xa::Server, xid};
use crate::engine::phase_two::finish::UndoPolicy;

const STOCK: &str = "
CREATE TABLE stock (product INT PRIMARY KEY, code VARCHAR(9) UNIQUE, count INT, price INT,
  note VARCHAR(20), twice INT GENERATED ALWAYS AS (count * 2) STORED);
INSERT INTO stock (product, code, count, price, note)
  VALUES (1, 'a', 10, 1, 'one'), (2, 'b', 20, 2, 'two'), (3, 'c', 30, 3, NULL);";

const EMPTY: &str = "UPDATE stock SET count = 0 WHERE product = 1";

impl<DB: Server> Fixture<DB> {
    async fn whole_stock(&self) -> Vec<String> {
        let all = "SELECT product, code, count, price, note, twice FROM stock ORDER BY product";
        self.rows(all).await
    }
}

pub(super) async fn undo_keeps_other_writers_changes_to_unrecorded_columns<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(
        xid(1),
        &[
            "UPDATE stock SET count = count - 1 WHERE product < 3",
            "UPDATE stock SET price = price + 1 WHERE product = 2",
            "UPDATE stock SET count = count - 1 WHERE product = 2",
        ],
    )
    .await
    .expect("commits");
    f.execute("UPDATE stock SET note = 'theirs'").await;
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(
        f.whole_stock().await,
        [
            "1,a,10,1,theirs,20",
            "2,b,20,2,theirs,40",
            "3,c,30,3,theirs,60"
        ]
    );
}

pub(super) async fn undo_is_stuck_after_a_dirty_write_to_a_recorded_column<DB: Server>() {
    for column in ["count = 5", "code = 'z'"] {
        let f = Fixture::<DB>::new(STOCK).await;
        f.branch(xid(1), &[EMPTY]).await.expect("commits");
        let theirs = format!("UPDATE stock SET note = 'n', {column} WHERE product = 1");
        f.execute(&theirs).await;
        let dirty = f.dump("stock").await;
        let (_, difference, repair) = stuck(f.roll_back(xid(1), 1).await);
        assert!(difference.contains("now "), "{difference}");
        assert!(!difference.contains("note"), "{difference}");
        assert_eq!(f.dump("stock").await, dirty);
        f.execute(&repair).await;
        assert_eq!(f.whole_stock().await[0], "1,a,10,1,n,20");
        f.roll_back(xid(1), 1).await.expect("as before");
    }
}

pub(super) async fn full_images_detect_a_dirty_write_to_any_column<DB: Server>() {
    let f = Fixture::<DB>::with(STOCK, |builder| builder.full_images()).await;
    f.branch(xid(1), &[EMPTY]).await.expect("commits");
    f.execute("UPDATE stock SET note = 'theirs' WHERE product = 1")
        .await;
    let (_, difference, _) = stuck(f.roll_back(xid(1), 1).await);
    let part = "after the branch one, now theirs";
    assert!(difference.contains(part), "{difference}");
    f.execute("DELETE FROM stock WHERE product = 1").await;
    let (_, _, repair) = stuck(f.roll_back(xid(1), 1).await);
    f.execute(&repair).await;
    assert_eq!(f.whole_stock().await[0], "1,a,10,1,one,20");
}

pub(super) async fn deleted_row_is_not_recreated_from_a_partial_image<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &[EMPTY]).await.expect("commits");
    f.execute("DELETE FROM stock WHERE product = 1").await;
    let (_, difference, repair) = stuck(f.roll_back(xid(1), 1).await);
    assert!(
        difference.contains("were lost with the row"),
        "{difference}"
    );
    assert_eq!(repair, "", "no statement could restore them");
    let (reason, ..) = stuck(f.roll_back_by(xid(1), 1, UndoPolicy::Forced).await);
    assert!(reason.contains("only some of its columns"), "{reason}");
    let accepted = f.roll_back_by(xid(1), 1, UndoPolicy::AcceptCurrent).await;
    accepted.expect("accepted");
    assert_eq!(f.whole_stock().await.len(), 2);
}

pub(super) async fn columns_changed_by_a_trigger_are_recorded_and_undone<DB: Server>() {
    let f = Fixture::<DB>::with(STOCK, |builder| builder.allow_trigger("stock", "touch")).await;
    f.execute(DB::TOUCH).await;
    let before = f.dump("stock").await;
    f.branch(xid(1), &[EMPTY]).await.expect("commits");
    assert_eq!(f.whole_stock().await[0], "1,a,0,1,touched,0");
    f.execute(DB::UNTOUCH).await;
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, before);
}

/// The trigger changes columns that the undo record does not hold.
pub(super) async fn undo_is_stuck_if_a_trigger_changes_the_restored_row<DB: Server>() {
    let f = Fixture::<DB>::new(STOCK).await;
    f.branch(xid(1), &[EMPTY]).await.expect("commits");
    f.execute(DB::TOUCH).await;
    let dirty = f.dump("stock").await;
    let (reason, ..) = stuck(f.roll_back(xid(1), 1).await);
    let part = "a trigger or a generated column";
    assert!(reason.contains(part), "{reason}");
    assert_eq!(f.dump("stock").await, dirty);
}
