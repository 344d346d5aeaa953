//! Tests the caching of connections between transactions.

use std::time::Duration;

use super::{AtPool, Fixture, xid};
use crate::{engine::tables::fence::Fences, error::is_retryable};

const STOCK: &str = "
CREATE TABLE stock (product bigint PRIMARY KEY, count bigint NOT NULL);
INSERT INTO stock VALUES (1, 1000);";

/// Far longer than any step in these tests takes.
const TIMEOUT: Duration = Duration::from_secs(20);

async fn branch(pool: &AtPool, number: u64, first: &'static str) -> Result<(), sqlx::Error> {
    let mut tx = pool.begin_in(xid(number)).await?;
    sqlx::query(first).execute(&mut tx).await?;
    sqlx::query("INSERT INTO stock VALUES ($1, 0)")
        .bind(1000 + number.cast_signed())
        .execute(&mut tx)
        .await?;
    tx.commit().await
}

fn pool(f: &Fixture, url: &str) -> AtPool {
    AtPool::builder(url)
        .resource("test-db")
        .allow_function("forget")
        .max_connections(1)
        .build(f.registrar.clone())
        .expect("a pool")
}

#[tokio::test]
async fn branch_commits_after_local_transaction_deallocates_undo_record_statement() {
    let f = Fixture::new(STOCK).await;
    let pool = pool(&f, &f.url);
    for number in 1..=4 {
        branch(&pool, number, "SELECT 1").await.expect("commit");
        let mut tx = pool.begin_plain().await.expect("begin");
        sqlx::query("DEALLOCATE accede_undo_record")
            .execute(&mut tx)
            .await
            .expect("untouched");
        tx.commit().await.expect("commit");
    }
    assert_eq!(f.dump("undo_log").await.len(), 4);
}

/// The local transaction of a TCC or saga handler uses the same connection cache as AT branches.
#[tokio::test]
async fn branch_commits_after_handler_deallocates_undo_record_statement() {
    let f = Fixture::new(STOCK).await;
    let pool = pool(&f, &f.url);
    for number in 1..=3 {
        branch(&pool, number, "SELECT 1").await.expect("commit");
        let mut tx = Fences::begin(&pool, TIMEOUT).await.expect("begin");
        sqlx::query("DEALLOCATE accede_undo_record")
            .execute(&mut tx)
            .await
            .expect("untouched");
        AtPool::roll_back(&mut tx).await;
    }
    assert!(pool.sessions_stay());
}

/// Simulates a pooler that assigns another session to the next transaction.
#[tokio::test]
async fn undetected_session_change_causes_one_retryable_error() {
    let f = Fixture::new(STOCK).await;
    f.execute(
        "CREATE FUNCTION forget() RETURNS void LANGUAGE plpgsql AS \
         $$ BEGIN EXECUTE 'DEALLOCATE accede_undo_record'; END $$",
    )
    .await;
    let pool = pool(&f, &f.url);
    branch(&pool, 1, "SELECT 1").await.expect("commit");
    assert!(pool.sessions_stay());
    let error = branch(&pool, 2, "SELECT forget()").await;
    assert!(is_retryable(&error.expect_err("refused")));
    for number in 3..=5 {
        assert!(!pool.sessions_stay());
        branch(&pool, number, "SELECT 1").await.expect("commit");
    }
    assert_eq!(f.dump("undo_log").await.len(), 4);
}
