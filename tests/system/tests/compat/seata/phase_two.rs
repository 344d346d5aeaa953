//! Tests the routing and timing of phase-two orders in cases that no released client produces on
//! demand.

use accede_server::limits::SEATA_END_WAIT;
use accede_tests::seata::text;
use anyhow::{Context as _, Result, ensure};

use tokio::time::timeout;

use super::wire::{
    AT, COMMIT, COMMITTED, Client, DSN, RETRY_ROLLBACK, ROLL_BACK, ROLLED_BACK, TCC, XA,
};
use crate::fixture::Fixture;

#[tokio::test]
async fn an_unknown_status_of_phase_one_rolls_the_transaction_back() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut database = Client::go(&fixture, DSN).await?;
    let mut action = Client::java(&fixture, "stock", "hold").await?;
    let mut reporter = Client::go(&fixture, "").await?;
    // Status 15 is a failed XA PREPARE in Seata clients after 2.6.0. `seata-go` may report that
    // failure as status 3.
    for (kind, status) in [(XA, 15), (XA, 3), (XA, 0), (XA, 200), (TCC, 15), (AT, 99)] {
        let client = if kind == TCC {
            &mut action
        } else {
            &mut database
        };
        let xid = client.begin().await?;
        let rows = if kind == AT { "t:1" } else { "" };
        let answer = client.register(&xid, kind, rows).await?;
        reporter.report(&xid, &answer, kind, status).await?;
        let ordered = client.answer(ROLL_BACK, ROLLED_BACK).await;
        ordered.with_context(|| format!("type {kind}, status {status}"))?;
        fixture.until(&xid, "has rolled back").await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_rollback_stops_at_the_newest_branch_that_fails_whatever_its_mode() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut database = Client::go(&fixture, DSN).await?;
    let mut action = Client::java(&fixture, "stock", "hold").await?;
    let xid = database.begin().await?;
    database.register(&xid, AT, "t:1").await?;
    action.register(&xid, TCC, "").await?;
    fixture.accede(&format!("tx rollback {xid}")).await;
    action.answer(ROLL_BACK, RETRY_ROLLBACK).await?;
    let last = action.order(ROLL_BACK, ROLLED_BACK).await?;
    // The older branch must have got no rollback order. Such an order would arrive before the
    // response to this begin.
    database.begin().await?;
    action.send(&last).await?;
    database.answer(ROLL_BACK, ROLLED_BACK).await?;
    fixture.until(&xid, "has rolled back").await
}

#[tokio::test]
async fn tcc_branch_registered_by_a_caller_is_finished_by_the_actions_only_provider() -> Result<()>
{
    let mut fixture = Fixture::new().await?;
    let mut caller = Client::java(&fixture, "caller", "").await?;
    let xid = caller.begin().await?;
    caller.register(&xid, TCC, "").await?;
    fixture.accede(&format!("tx commit {xid}")).await;
    fixture.until(&xid, "is waiting for an agent").await?;
    fixture.crash().await?;
    let mut provider = Client::java(&fixture, "provider", "hold").await?;
    provider.answer(COMMIT, COMMITTED).await?;
    fixture.until(&xid, "has committed").await?;

    // Two applications that use the same action name do not get each other's orders.
    let mut namesake = Client::java(&fixture, "namesake", "hold").await?;
    let xid = namesake.begin().await?;
    namesake.register(&xid, TCC, "").await?;
    drop(namesake);
    fixture.accede(&format!("tx commit {xid}")).await;
    fixture
        .until(&xid, "no instance of the application \"namesake\"")
        .await?;

    let mut caller = Client::java(&fixture, "caller", "").await?;
    let xid = caller.begin().await?;
    let answer = caller.register(&xid, TCC, "").await?;
    let answer = String::from_utf8_lossy(&answer);
    ensure!(answer.contains("have all announced the action"), "{answer}");
    Ok(())
}

#[tokio::test]
async fn retryable_branch_failure_neither_delays_the_rollback_response_nor_uses_an_attempt()
-> Result<()> {
    let fixture = Fixture::new().await?;
    let mut manager = Client::java(&fixture, "front", "").await?;
    let mut action = Client::java(&fixture, "stock", "hold").await?;
    let xid = manager.begin().await?;
    action.register(&xid, TCC, "").await?;
    let roll_back = [&text(&xid)[..], &text("")];
    let fails = action.answer(ROLL_BACK, RETRY_ROLLBACK);
    let both = async { tokio::try_join!(manager.ask(9, &roll_back), fails) };
    timeout(SEATA_END_WAIT, both).await??;
    let why = fixture.accede(&format!("tx why {xid}")).await;
    ensure!(
        why.contains("see its log") && !why.contains("failed attempt"),
        "{why}"
    );
    action.answer(ROLL_BACK, ROLLED_BACK).await?;
    fixture.until(&xid, "has rolled back").await?;

    // The response to a commit also does not wait for phase two if no client is connected to take
    // the branch's order.
    let xid = manager.begin().await?;
    action.register(&xid, TCC, "").await?;
    drop(action);
    timeout(SEATA_END_WAIT, manager.ask(7, &[&text(&xid), &text("")])).await??;
    Ok(())
}

#[tokio::test]
async fn local_xa_rollback_rolls_back_the_transaction() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut java = Client::java(&fixture, "stock", DSN).await?;
    let mut reporter = Client::java(&fixture, "stock", "").await?;
    java.resource = DSN;
    let xid = java.begin().await?;
    let registered = java.register(&xid, XA, "").await?;
    reporter.report(&xid, &registered, XA, 3).await?;
    java.answer(ROLL_BACK, ROLLED_BACK).await?;
    fixture.until(&xid, "has rolled back").await
}
