//! Tests the hooks against a proxy in held mode, whose database has no capture.

use accede_proxy_hooks::diesel::XidPool;
use accede_tm_client::Options;
use anyhow::{Context as _, Result, ensure};
use deadpool_postgres::Pool;

use crate::{
    ORDERS, PLAIN, UNCHANGED, drivers::Driver, insert, many_transactions_share_two_connections,
    only_the_innermost_context_counts, rig::Rig,
};

#[tokio::test]
async fn tasks_that_share_connections_write_under_their_own_xids() -> Result<()> {
    many_transactions_share_two_connections::<Pool>(Rig::held().await?).await
}

#[tokio::test]
async fn diesel_uses_the_innermost_transaction_context() -> Result<()> {
    only_the_innermost_context_counts::<XidPool>(Rig::held().await?).await
}

#[tokio::test]
async fn prepared_statements_cross_between_plain_use_and_transactions() -> Result<()> {
    const ADD: &str = "INSERT INTO orders (customer_id, total) VALUES ($1, $2)";
    const TOTALS: &str = "SELECT total FROM orders WHERE customer_id = $1 ORDER BY total";
    let rig = Rig::held().await?;
    let pool = Pool::connect(rig.url()).await?;
    // The pool has only this task, so each call gets the same client with its cached statements.
    let add = async |total: i32, is_plain: bool| {
        let mut client = pool.get().await?;
        let local = client.transaction().await?;
        if is_plain {
            local.batch_execute(PLAIN).await?;
        }
        let statement = local.prepare_cached(ADD).await?;
        local.execute(&statement, &[&1, &total]).await?;
        anyhow::Ok(local.commit().await?)
    };
    let totals = async || {
        let client = pool.get().await?;
        let statement = client.prepare_cached(TOTALS).await?;
        let rows = client.query(&statement, &[&1]).await?;
        anyhow::Ok(rows.iter().map(|row| row.get(0)).collect::<Vec<i32>>())
    };

    add(30, true).await?;
    let undone = rig.transactions.begin(Options::new("undone")).await?;
    undone.scope(add(40, false)).await?;
    assert_eq!(undone.scope(totals()).await?, [10, 20, 30, 40]);
    assert_eq!(totals().await?, [10, 20, 30]);
    undone.rollback("changed my mind").await?;
    let kept = rig.transactions.begin(Options::new("kept")).await?;
    kept.scope(add(50, false)).await?;
    kept.commit().await?;
    assert_eq!(totals().await?, [10, 20, 30, 50]);
    add(60, true).await?;
    assert_eq!(totals().await?, [10, 20, 30, 50, 60]);
    Ok(())
}

async fn bypass_is_refused<D: Driver>(rig: &Rig) -> Result<()> {
    let read = || vec!["SELECT 1".to_owned()];
    let driver = D::connect(rig.direct_url()).await?;
    driver.run(read()).await?;
    let transaction = rig.transactions.begin(Options::new("bypass")).await?;
    for _ in 0..2 {
        let written = transaction.scope(driver.run(vec![insert(1, 30)])).await;
        let text = format!("{:?}", written.err().context("the write succeeded")?);
        ensure!(text.contains("bypasses accede proxy"), "{text}");
    }
    let read_only = "?options=-c%20default_transaction_read_only%3Don";
    let reader = D::connect(rig.direct_url() + read_only).await?;
    transaction.scope(reader.run(read())).await?;
    transaction.commit().await?;
    assert_eq!(rig.settled(ORDERS).await?[0], UNCHANGED);
    Ok(())
}

#[tokio::test]
async fn pool_that_bypasses_the_proxy_is_refused_in_a_transaction() -> Result<()> {
    let rig = Rig::held().await?;
    bypass_is_refused::<Pool>(&rig).await?;
    bypass_is_refused::<XidPool>(&rig).await
}

#[tokio::test]
async fn pool_behind_a_proxy_in_xa_mode_is_not_taken_for_a_bypass() -> Result<()> {
    let rig = Rig::in_mode("xa", &["create"]).await?;
    let pool = Pool::connect(rig.url()).await?;
    let transaction = rig.transactions.begin(Options::new("xa")).await?;
    transaction.scope(pool.run(vec![insert(1, 30)])).await?;
    transaction.rollback("changed my mind").await?;
    Ok(())
}
