//! Tests the images that an upsert saves before it knows whether it needs them.

use super::{Fixture, xid};
use crate::engine::tests::concurrent::recorded;

/// If a trigger suppresses DO UPDATE, the saved image of the old row belongs to no returned row.
#[tokio::test]
async fn image_of_suppressed_upsert_is_not_attributed_to_next_row() {
    let f = Fixture::new(
        "CREATE TABLE t (id int PRIMARY KEY, v int);
         INSERT INTO t VALUES (1, 1), (3, 3);
         CREATE TRIGGER same BEFORE UPDATE ON t FOR EACH ROW
           EXECUTE FUNCTION suppress_redundant_updates_trigger();",
    )
    .await;
    let before = f.dump("t").await;
    let upsert =
        "INSERT INTO t VALUES (1, 1), (2, 2), (3, 4) ON CONFLICT (id) DO UPDATE SET v = excluded.v";
    f.branch(xid(1), &[upsert, "DELETE FROM t WHERE id = 1", upsert])
        .await
        .expect("commit");
    assert_eq!(f.dump("t").await, ["(1,1)", "(2,2)", "(3,4)"]);
    let rows = recorded(&f).await;
    assert_eq!(
        rows.len(),
        2,
        "row 1 has no net change, row 2 was inserted, row 3 was updated"
    );
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("t").await, before);
}
