//! Tests PostgreSQL's savepoint syntax.

use super::{Fixture, xid};
use crate::engine::tests::run;

/// A second savepoint shadows the first one of the same name, until it is released.
#[tokio::test]
async fn sql_savepoints_with_same_name_nest_as_in_postgresql() {
    let f = Fixture::new(
        "CREATE TABLE stock (product int PRIMARY KEY, count int);
         INSERT INTO stock VALUES (1, 10), (2, 20), (3, 30);",
    )
    .await;
    let mut tx = f.pool.begin_in(xid(1)).await.expect("begins");
    for sql in [
        "SAVEPOINT \"A b\"",
        "UPDATE stock SET count = 0 WHERE product = 2",
        "SAVEPOINT \"A b\"",
        "UPDATE stock SET count = 1 WHERE product = 2",
        "RELEASE \"A b\"",
        "ROLLBACK TO SAVEPOINT \"A b\"",
        "UPDATE stock SET count = 2 WHERE product = 3",
    ] {
        run(&mut tx, sql).await.expect(sql);
    }
    tx.commit().await.expect("commits");
    assert_eq!(f.dump("stock").await, ["(1,10)", "(2,20)", "(3,2)"]);
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, ["(1,10)", "(2,20)", "(3,30)"]);
}
