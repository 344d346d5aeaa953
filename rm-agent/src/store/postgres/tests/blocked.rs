//! Tests which waits, other than those for rows, are reported as blocked on PostgreSQL.

use super::Fixture;
use crate::store::tests::blocked::assert_reported_as_blocked;

const STOCK: &str = "
CREATE TABLE stock (product bigint PRIMARY KEY, count bigint NOT NULL);
INSERT INTO stock VALUES (1, 10), (2, 20);
CREATE TABLE item (id bigint PRIMARY KEY, product bigint NOT NULL REFERENCES stock
  DEFERRABLE INITIALLY DEFERRED);";

#[tokio::test]
async fn read_waiting_for_table_lock_is_reported_as_blocked() {
    let f = Fixture::new(STOCK).await;
    let alter = "ALTER TABLE stock ADD COLUMN note text";
    assert_reported_as_blocked(&f, alter, "SELECT count FROM stock", 2).await;
}

#[tokio::test]
async fn commit_waiting_for_deferred_constraint_is_reported_as_blocked() {
    let f = Fixture::new(STOCK).await;
    let holding = "DELETE FROM stock WHERE product = 2";
    assert_reported_as_blocked(&f, holding, "INSERT INTO item VALUES (1, 2)", 1).await;
}
