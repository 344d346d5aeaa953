//! Tests how escrow columns and their rows are named on PostgreSQL.

use super::{Fixture, xid};

#[tokio::test]
async fn escrow_works_with_qualified_table_name_and_array_condition() {
    let f = Fixture::with(
        "CREATE TABLE stock (product int PRIMARY KEY, count int NOT NULL);
         INSERT INTO stock VALUES (1, 10);",
        |builder| builder.escrow_column("public.stock", "count", 0..=100),
    )
    .await;
    let take = "UPDATE stock SET count = count - 1 WHERE product = ANY ('{1, 99}')";
    f.branch(xid(1), &[take]).await.expect("commits");
    f.branch(xid(2), &[take])
        .await
        .expect("escrow additions do not conflict");
    f.roll_back(xid(1), 1).await.expect("undone");
    assert_eq!(f.dump("stock").await, ["(1,9)"]);
}
