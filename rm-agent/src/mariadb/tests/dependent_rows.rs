use super::{Fixture, xid};
use crate::engine::phase_two::finish::PhaseTwoError;

/// Rows that reference each other are undone with foreign key checks off. Other writers' rows must
/// still stay unchanged, and block the deletion of the rows that they reference.
#[tokio::test]
async fn undo_of_cyclic_rows_does_not_change_or_orphan_other_rows() {
    let f = Fixture::new(
        "CREATE TABLE company (id INT PRIMARY KEY, owner INT);
         CREATE TABLE person (id INT PRIMARY KEY, company INT NOT NULL,
           FOREIGN KEY (company) REFERENCES company (id) ON DELETE CASCADE);
         ALTER TABLE company ADD FOREIGN KEY (owner) REFERENCES person (id) ON DELETE SET NULL;
         INSERT INTO company VALUES (1, NULL);",
    )
    .await;
    let dumps = async || [f.dump("company").await, f.dump("person").await];
    let before = dumps().await;
    f.branch(
        xid(1),
        &[
            "INSERT INTO company VALUES (2, NULL)",
            "INSERT INTO person VALUES (7, 2)",
            "UPDATE company SET owner = 7 WHERE id = 2",
        ],
    )
    .await
    .expect("commit");
    // A plain write, which takes no row locks in the coordinator.
    f.execute("INSERT INTO person VALUES (8, 2)").await;
    let after = dumps().await;
    match f.roll_back(xid(1), 1).await {
        Err(PhaseTwoError::Stuck { reason, .. }) => assert!(reason.contains("person"), "{reason}"),
        other => panic!("not stuck: {other:?}"),
    }
    assert_eq!(dumps().await, after, "nothing was undone");
    f.execute("DELETE FROM person WHERE id = 8").await;
    f.roll_back(xid(1), 1)
        .await
        .expect("nothing references the rows now");
    assert_eq!(dumps().await, before);
    let mut finishing = f
        .pool
        .phase_two()
        .acquire()
        .await
        .expect("a connection is free");
    let checks: i64 = sqlx::query_scalar("SELECT @@foreign_key_checks")
        .fetch_one(&mut *finishing)
        .await
        .expect("readable");
    assert_eq!(checks, 1);
}
