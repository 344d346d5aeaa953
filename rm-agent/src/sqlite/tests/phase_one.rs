//! Tests a branch up to its local commit.

use super::{Fixture, xid};

const STOCK: &str = "
CREATE TABLE stock (product INTEGER PRIMARY KEY, count INT NOT NULL, code TEXT UNIQUE COLLATE NOCASE);
INSERT INTO stock (product, count, code) VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, NULL);
CREATE TABLE orders (id INTEGER PRIMARY KEY AUTOINCREMENT, note TEXT);
INSERT INTO orders (note) VALUES ('old');";

#[tokio::test]
async fn second_branch_waits_for_write_lock_until_first_commits() {
    let f = Fixture::new(STOCK).await;
    let mut first = f.pool.begin_in(xid(1)).await.expect("begin");
    sqlx::query("SELECT * FROM stock")
        .fetch_all(&mut first)
        .await
        .expect("a read takes the write lock too");
    let second = f.branch(xid(2), &["UPDATE stock SET count = 7 WHERE product = 1"]);
    let finish_first = async {
        f.registrar.until_blocked(xid(2)).await;
        sqlx::query("UPDATE stock SET count = 5 WHERE product = 3")
            .execute(&mut first)
            .await
            .expect("updates");
        first.commit().await.expect("commits");
    };
    let (second, ()) = tokio::join!(second, finish_first);
    second.expect("the second branch gets the write lock");
    let counts = f.numbers("SELECT count FROM stock ORDER BY product").await;
    assert_eq!(counts, [7, 20, 5]);
}
