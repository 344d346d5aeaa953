//! Tests writes to rows that changed after the transaction's snapshot, which the server rejects
//! (`innodb_snapshot_isolation`, on by default in newer versions).

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use super::{Fixture, inside, xid};

const STOCK: &str = "
CREATE TABLE stock (product INT PRIMARY KEY, count INT NOT NULL);
INSERT INTO stock VALUES (1, 100);";

#[tokio::test]
async fn a_branch_runs_again_when_a_row_has_changed_since_it_was_read() {
    let f = Fixture::new(STOCK).await;
    let refuses: Option<bool> = sqlx::query_scalar("SELECT @@innodb_snapshot_isolation")
        .fetch_one(f.pool.plain())
        .await
        .ok();
    if refuses != Some(true) {
        println!("this server knows no innodb_snapshot_isolation, or has it off");
        return;
    }
    for outside in [false, true] {
        let attempts = AtomicU32::new(0);
        let work = f.pool.run(|tx| {
            let is_first = attempts.fetch_add(1, Relaxed) == 0;
            let plain = f.pool.plain().clone();
            Box::pin(async move {
                let count: i32 = sqlx::query_scalar("SELECT count FROM stock WHERE product = 1")
                    .fetch_one(&mut *tx)
                    .await?;
                if is_first {
                    sqlx::query("UPDATE stock SET count = count + 10")
                        .execute(&plain)
                        .await?;
                }
                sqlx::query("UPDATE stock SET count = ? WHERE product = 1")
                    .bind(count - 1)
                    .execute(tx)
                    .await?;
                Ok::<_, sqlx::Error>(())
            })
        });
        let result = if outside {
            crate::local(work).await
        } else {
            inside(xid(1), work).await
        };
        result.expect("the second attempt reads the new row");
        assert_eq!(attempts.load(Relaxed), 2);
        f.registrar.release();
    }
    let count: i32 = sqlx::query_scalar("SELECT count FROM stock")
        .fetch_one(f.pool.plain())
        .await
        .expect("readable");
    assert_eq!(count, 118);
}
