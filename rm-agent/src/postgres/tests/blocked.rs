//! Tests which waits, other than a branch's for a row, are reported as blocked on PostgreSQL.

use super::Fixture;
use crate::engine::tests::{
    blocked::assert_reported_as_blocked,
    undo_waits::{Case, PARENT, ROW, TABLES},
};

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

#[tokio::test]
async fn undo_names_the_lock_and_the_session_that_block_it() {
    let f = Fixture::new(TABLES).await;
    let table = Case {
        holding: "BEGIN; LOCK TABLE stock",
        expected: "the table stock, behind session {} (",
        ..ROW
    };
    for (number, case) in (1..).zip([ROW, PARENT, table]) {
        case.assert_reported(&f, &f.pool, number, number == 1).await;
    }
}
