//! Tests undoing rows that other writers have changed since the branch, with and without merge
//! columns (columns in which such changes are allowed and kept).

use super::{Fixture, xid};
use crate::postgres::phase_two::PhaseTwoError;

const STOCK: &str = "
CREATE TABLE stock (product int PRIMARY KEY, count int, note text, seen int DEFAULT 0,
  about text GENERATED ALWAYS AS (coalesce(note, '') || count) STORED);
INSERT INTO stock VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, 'c');
CREATE FUNCTION seen() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN NEW.seen = OLD.seen + 1; RETURN NEW; END';
CREATE TRIGGER seen BEFORE UPDATE ON stock FOR EACH ROW EXECUTE FUNCTION seen();";

async fn fixture() -> Fixture {
    Fixture::with(STOCK, |builder| {
        builder
            .allow_trigger("stock", "seen")
            .merge_column("public.stock", "note")
            .merge_column("stock", "seen")
    })
    .await
}

const ROWS: &str = "(SELECT product, count, note FROM stock)";

#[tokio::test]
async fn undo_keeps_other_writers_values_in_merge_columns() {
    let f = fixture().await;
    f.branch(xid(1), &["UPDATE stock SET count = count - 1"])
        .await
        .expect("commit");
    f.execute("UPDATE stock SET note = 'new' WHERE product = 1")
        .await;
    f.execute("UPDATE stock SET note = NULL WHERE product = 2")
        .await;
    f.roll_back(xid(1), 1).await.expect("merged");
    assert_eq!(f.dump(ROWS).await, ["(1,10,new)", "(2,20,)", "(3,30,c)"]);
    // The other writer's value wins, even though the branch wrote the merge column too.
    f.registrar.release();
    f.branch(
        xid(2),
        &["UPDATE stock SET count = 0, note = 'mine' WHERE product = 1"],
    )
    .await
    .expect("commit");
    f.execute("UPDATE stock SET note = 'theirs' WHERE product = 1")
        .await;
    f.roll_back(xid(2), 1).await.expect("merged");
    assert_eq!(f.dump(ROWS).await[0], "(1,10,theirs)");
    f.execute("UPDATE stock SET note = 'new' WHERE product = 1")
        .await;
    let about = f.dump("(SELECT about FROM stock)").await;
    assert_eq!(about, ["(20)", "(c30)", "(new10)"]);
}

#[tokio::test]
async fn unmergeable_dirty_write_makes_undo_stuck_and_is_not_overwritten() {
    let cases = [
        // Another writer changed a column that is not declared with `merge_column`.
        (
            "UPDATE stock SET count = 1 WHERE product = 1",
            "UPDATE stock SET count = 5 WHERE product = 1",
            "count: before 10, after the branch 1, now 5",
        ),
        // Another writer deleted the row, or recreated a row that the branch deleted.
        (
            "UPDATE stock SET count = 1 WHERE product = 1",
            "DELETE FROM stock WHERE product = 1",
            "now (no row)",
        ),
        (
            "DELETE FROM stock WHERE product = 1",
            "INSERT INTO stock VALUES (1, 10, 'z')",
            "note: before a, after the branch (no row), now z",
        ),
        // Deleting the inserted row would lose another writer's change.
        (
            "INSERT INTO stock VALUES (4, 40, 'd')",
            "UPDATE stock SET note = 'kept' WHERE product = 4",
            "now kept",
        ),
        // Another writer changed the row under the new key that the branch gave it.
        (
            "UPDATE stock SET product = 7 WHERE product = 1",
            "UPDATE stock SET note = 'moved' WHERE product = 7",
            "now moved",
        ),
    ];
    for (branch, others, shown) in cases {
        let f = fixture().await;
        f.branch(
            xid(1),
            &[branch, "UPDATE stock SET count = 0 WHERE product = 3"],
        )
        .await
        .expect("commit");
        f.execute(others).await;
        f.execute("UPDATE stock SET note = 'also' WHERE product = 3")
            .await;
        let dirty = f.dump("stock").await;
        match f.roll_back(xid(1), 1).await {
            Err(PhaseTwoError::Stuck {
                difference,
                repair_statement,
                ..
            }) => {
                assert!(difference.contains(shown), "{branch}: {difference}");
                assert!(!difference.contains("also"), "row 3 is fine: {difference}");
                assert_eq!(
                    f.dump("stock").await,
                    dirty,
                    "{branch}: nothing was touched"
                );
                // The repair statement keeps other writers' values in merge columns.
                f.execute(&format!("BEGIN; {repair_statement} COMMIT"))
                    .await;
                assert!(f.dump(ROWS).await.contains(&"(3,30,also)".to_owned()));
            }
            other => panic!("{branch}: {other:?}"),
        }
    }
}
