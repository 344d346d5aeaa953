//! Tests phase two: undo, dirty write checks, the marker rows that block late commits, cleanup of
//! `undo_log`, and tying a database to one cluster.

use super::{Fixture, UndoPolicy, xid};
use crate::engine::tests::stuck;

const STOCK: &str = "
CREATE TABLE stock (product bigint PRIMARY KEY, count bigint NOT NULL, name text UNIQUE);
INSERT INTO stock VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, NULL);";

#[tokio::test]
async fn concurrent_rollbacks_undo_each_row_once() {
    let f = Fixture::new(STOCK).await;
    let before = f.dump("stock").await;
    f.execute("CREATE TABLE log (n serial)").await;
    f.branch(xid(1), &["UPDATE stock SET count = count + 1"])
        .await
        .expect("commit");
    f.execute(
        "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS
         'BEGIN INSERT INTO log DEFAULT VALUES; RETURN NEW; END';
         CREATE TRIGGER note AFTER UPDATE ON stock FOR EACH ROW EXECUTE FUNCTION note()",
    )
    .await;
    let (a, b) = tokio::join!(f.roll_back(xid(1), 1), f.roll_back(xid(1), 1));
    a.and(b).expect("both rollbacks succeed");
    assert_eq!(f.dump("stock").await, before);
    assert_eq!(f.dump("log").await.len(), 3, "each row was undone once");
}

#[tokio::test]
async fn undo_after_schema_change_loses_no_data() {
    let f = Fixture::new(STOCK).await;
    let names = "SELECT product, count, name FROM stock";
    f.branch(
        xid(1),
        &[
            "UPDATE stock SET count = 0",
            "INSERT INTO stock VALUES (4, 4, 'd')",
        ],
    )
    .await
    .expect("commit");
    f.execute("ALTER TABLE stock ADD note text, ADD origin text DEFAULT 'old'")
        .await;
    f.execute("UPDATE stock SET note = 'kept' WHERE product = 4")
        .await;
    let (_, difference, _) = stuck(f.roll_back(xid(1), 1).await);
    assert!(
        difference.contains("columns added since the branch ran"),
        "{difference}"
    );
    f.execute("UPDATE stock SET note = NULL WHERE product = 4")
        .await;
    f.roll_back(xid(1), 1)
        .await
        .expect("the new columns hold only defaults");
    assert_eq!(
        f.dump(&format!("({names})")).await,
        ["(1,10,a)", "(2,20,b)", "(3,30,)"]
    );

    // A new branch notices the added columns, at the latest on a retry, and its images include
    // them.
    f.registrar.release();
    let mut result = f
        .branch(xid(2), &["DELETE FROM stock WHERE product = 1"])
        .await;
    if let Err(error) = &result {
        assert!(crate::is_retryable(error), "{error}");
        result = f
            .branch(xid(2), &["DELETE FROM stock WHERE product = 1"])
            .await;
    }
    result.expect("planned again");
    f.execute("ALTER TABLE stock ALTER count TYPE numeric")
        .await;
    let (reason, ..) = stuck(f.roll_back(xid(2), 1).await);
    assert!(
        reason.contains("the type of its column count changed"),
        "{reason}"
    );
    f.execute("ALTER TABLE stock ALTER count TYPE bigint").await;
    let (reason, ..) = stuck(f.roll_back(xid(2), 1).await);
    assert!(reason.contains("may have been converted"), "{reason}");
    let applied = f.roll_back_by(xid(2), 1, UndoPolicy::Forced);
    applied.await.expect("the forced undo succeeds");
    assert_eq!(f.dump("stock").await[0], "(1,10,a,,old)");
    f.registrar.release();
    f.branch(xid(3), &["DELETE FROM stock WHERE product = 3"])
        .await
        .expect("commit");
    f.execute("ALTER TABLE stock RENAME name TO title").await;
    let (reason, ..) = stuck(f.roll_back(xid(3), 1).await);
    assert!(reason.contains("dropped or renamed"), "{reason}");
}

#[tokio::test]
async fn a_key_that_is_no_longer_unique_makes_the_undo_stuck() {
    let link = "CREATE TABLE link (a int NOT NULL, note text); CREATE UNIQUE INDEX one ON link (a)";
    let f = Fixture::new(link).await.with_batch_undo();
    let insert = ["INSERT INTO link VALUES (1, 'same')"];
    f.branch(xid(1), &insert).await.expect("commits");
    f.execute("DROP INDEX one; INSERT INTO link VALUES (1, 'same')")
        .await;
    let (reason, ..) = super::suite::stuck(f.roll_back(xid(1), 1).await);
    assert!(reason.contains("no longer unique"), "{reason}");
    assert_eq!(f.dump("link").await.len(), 2);
}
