//! Tests transactions with many branches, and branches with many rows.

use std::fmt::Write as _;

use anyhow::{Result, ensure};

use super::wire::{AT, Client, DSN, ROLL_BACK, ROLLED_BACK};
use crate::fixture::Fixture;

#[tokio::test]
async fn transaction_accepts_up_to_max_branches() -> Result<()> {
    // The branch limit for this test: more branches than the low bits of a Seata branch id can
    // number.
    const MOST: usize = 2_100;
    let mut fixture = Fixture::new().await?;
    fixture
        .restart_with(&[["--max-branches", &MOST.to_string()]])
        .await?;
    let mut go = Client::go(&fixture, DSN).await?;
    let (xid, mut ids) = (go.begin().await?, Vec::new());
    for row in 0..MOST {
        ids.push(go.register(&xid, AT, &format!("stock:{row}")).await?);
    }
    let refused = go.register(&xid, AT, "stock:last").await?;
    ensure!(String::from_utf8_lossy(&refused).contains("max_branches"));

    // Registered branches remain valid if the limit is lowered later.
    fixture.restart_with(&[["--max-branches", "1024"]]).await?;
    let mut go = Client::go(&fixture, DSN).await?;
    fixture.accede(&format!("tx rollback {xid}")).await;
    for id in ids.iter().rev() {
        let answer = go.order(ROLL_BACK, ROLLED_BACK).await?;
        ensure!(answer[..answer.len() - 1].ends_with(&id[2..]));
        go.send(&answer).await?;
    }
    fixture.until(&xid, "has rolled back").await
}

#[tokio::test]
async fn a_branch_locks_a_hundred_thousand_uuids() -> Result<()> {
    let uuid = |row: u32| format!("{row:08x}-0000-4000-8000-000000000000");
    let mut rows = format!("order_item_snapshot_history:{}", uuid(0));
    (1..100_000).try_for_each(|row| write!(rows, ",{}", uuid(row)))?;
    let mut fixture = Fixture::new().await?;
    let mut go = Client::go(&fixture, DSN).await?;
    let xid = go.begin().await?;
    let refused = go.register(&xid, AT, &rows).await?;
    ensure!(String::from_utf8_lossy(&refused).contains("segment_bytes"));

    fixture
        .restart_with(&[["--segment-bytes", "16MiB"]])
        .await?;
    let mut go = Client::go(&fixture, DSN).await?;
    ensure!(go.register(&xid, AT, &rows).await?[0] == 1);
    fixture.crash().await?;
    let mut go = Client::go(&fixture, DSN).await?;
    let (other, last) = (
        go.begin().await?,
        format!("order_item_snapshot_history:{}", uuid(99_999)),
    );
    ensure!(go.register(&other, AT, &last).await?[0] == 0);
    fixture.accede(&format!("tx rollback {xid}")).await;
    go.answer(ROLL_BACK, ROLLED_BACK).await?;
    fixture.until(&xid, "has rolled back").await?;
    ensure!(go.register(&other, AT, &last).await?[0] == 1);
    Ok(())
}
