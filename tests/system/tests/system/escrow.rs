//! Tests many transactions that decrement one row concurrently, with a real daemon and database.

use std::sync::{
    Arc,
    atomic::{AtomicI64, Ordering::Relaxed},
};

use accede_rm_agent::Error;
use accede_tests::eventually;
use accede_tm_client::Options;
use tokio::{sync::Barrier, task::JoinSet};

use crate::stock::{Fixture, SOON};

const TAKE: &str = "UPDATE stock SET count = count - $1 WHERE product = 1 AND count >= $1";

/// The stock is 100. All buyers have taken their share before any transaction is decided. With
/// exclusive locks, the second buyer would have to wait for the first to end.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_decrements_neither_wait_nor_get_lost() -> anyhow::Result<()> {
    const BUYERS: i64 = 12;
    let s = Fixture::new(|pool| pool.escrow_column("stock", "count", 0..=100)).await?;
    let all_have_theirs = Arc::new(Barrier::new(BUYERS as usize));
    let sold = Arc::new(AtomicI64::new(0));
    let mut buyers = JoinSet::new();
    for number in 1..=BUYERS {
        let (pool, transactions) = (s.pool.clone(), s.transactions.clone());
        let (all_have_theirs, sold) = (Arc::clone(&all_have_theirs), Arc::clone(&sold));
        buyers.spawn(async move {
            let order = transactions.begin(Options::new("order")).await?;
            let mut branch = pool.begin_in(order.xid()).await?;
            sqlx::query(TAKE).bind(number).execute(&mut branch).await?;
            branch.commit().await?;
            all_have_theirs.wait().await;
            if number % 3 == 0 {
                order.rollback("changed my mind").await?;
            } else {
                sold.fetch_add(number, Relaxed);
                order.commit().await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(buyer) = buyers.join_next().await {
        buyer??;
    }
    let left = 100 - sold.load(Relaxed);
    eventually("the unsold stock is restored", SOON, async || {
        (s.counts().await == [left, 100]).then_some(())
    })
    .await?;
    s.end().await;
    Ok(())
}

/// Stock that an undecided transaction has added cannot be taken until that transaction commits.
#[tokio::test(flavor = "multi_thread")]
async fn uncommitted_increment_cannot_be_spent() -> anyhow::Result<()> {
    let s = Fixture::new(|pool| pool.escrow_column("stock", "count", 0..=200)).await?;
    let delivery = s.transactions.begin(Options::new("delivery")).await?;
    let mut branch = s.pool.begin_in(delivery.xid()).await?;
    sqlx::query("UPDATE stock SET count = count + 50 WHERE product = 1")
        .execute(&mut branch)
        .await?;
    branch.commit().await?;

    let order = s.transactions.begin(Options::new("order")).await?;
    let mut branch = s.pool.begin_in(order.xid()).await?;
    sqlx::query(TAKE).bind(120_i64).execute(&mut branch).await?;
    let taking = tokio::spawn(branch.commit());
    s.waits_at_the_coordinator(order.xid()).await?;
    delivery.commit().await?;
    taking.await??;
    order.commit().await?;
    assert_eq!(s.counts().await, [30, 100]);

    // An increment beyond the upper bound is refused without waiting.
    let delivery = s.transactions.begin(Options::new("delivery")).await?;
    let mut branch = s.pool.begin_in(delivery.xid()).await?;
    let error = sqlx::query("UPDATE stock SET count = count + 171 WHERE product = 1")
        .execute(&mut branch)
        .await
        .expect_err("201 are too many");
    assert!(matches!(
        Error::from_sqlx(&error),
        Some(Error::OutOfBounds { value: 201, .. })
    ));
    branch.rollback().await?;
    delivery.rollback("no room").await?;
    s.end().await;
    Ok(())
}
