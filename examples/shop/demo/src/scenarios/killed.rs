//! Scenarios that kill a process with SIGKILL at the worst moment.

use accede_proto::v1::{Decision, Status as TransactionStatus};
use anyhow::{Result, ensure};
use shop_api::{mode::ShopMode, v1::Item};
use tonic::Code;

use super::{
    PendingOrder, checked_books, item, last_step, rolled_back, save_step, settled, settled_as,
};
use crate::{
    books::{Books, CUP, POOR_USER, SEAT, TEAPOT},
    operator::is_observer_step,
    shop::{Part, Shop},
};

/// The timeout of the order during which the front service is killed. It is long enough not to
/// expire before the kill.
const ORDER_TIMEOUT_MS: u32 = 6_000;

/// Waits until the coordinator knows of this many local commits. A held session reports none.
async fn until_reported(shop: &Shop, xid: &str, steps: u32) -> Result<()> {
    if shop.is_held() {
        Ok(())
    } else {
        shop.operator.until_done(xid, steps).await
    }
}

/// Kills the stock service after its local commit, in an order that then fails for lack of money.
/// The stock branch can be undone only once the service is back, unless its agent is a proxy.
pub(super) async fn service(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let items = [item(TEAPOT, 2), item(SEAT, 1)];
    let mut pending_order = PendingOrder::start(shop, "service-killed", POOR_USER, &items);
    let done = save_step(&items);
    let paused = pending_order.watch.reach(done).await?;
    let xid = paused.step.xid.clone();
    until_reported(shop, &xid, done).await?;
    shop.kill(Part::Stock)?;
    drop(paused);
    pending_order
        .refused(Code::FailedPrecondition, "not enough money")
        .await?;
    if shop.agents() == Part::PROXIES {
        rolled_back(shop, &xid).await?;
        settled_as(shop, before).await?;
        shop.restore().await?;
        return Ok("its proxy rolled back while the service was down".to_owned());
    }
    let detail = shop
        .operator
        .until_status(&xid, TransactionStatus::RollingBack)
        .await?;
    // Do not count saga steps that only report progress, or the account's branch, which modes that
    // reserve money register before the payment is refused.
    let branches = detail.branches.iter();
    let branches =
        branches.filter(|branch| !branch.resource.contains("account") && !is_observer_step(branch));
    let branches = branches.count();
    ensure!(
        branches == done as usize,
        "{branches} branches instead of {done}"
    );
    let is_there = if shop.mode == ShopMode::Xa {
        shop.databases.stock_is_prepared().await?
    } else {
        let middle = shop.databases.read().await?;
        middle.stock[&TEAPOT.number] == before.stock[&TEAPOT.number] - 2
            && middle.stock[&SEAT.number] == before.stock[&SEAT.number] - 1
    };
    ensure!(
        is_there,
        "the stock change was undone while the stock service was down"
    );

    shop.restart(Part::Stock)?;
    shop.ready(Part::Stock).await?;
    rolled_back(shop, &xid).await?;
    settled_as(shop, before).await?;
    Ok("rolled back automatically after the service restarted".to_owned())
}

/// Kills and restarts the coordinator after it has decided to commit. The agents are suspended once
/// all branches are done, so that none can acknowledge phase two before the kill.
pub(super) async fn coordinator(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let items = [item(CUP, 6), item(SEAT, 1)];
    if shop.mode == ShopMode::Saga {
        return coordinator_of_a_saga(shop, before, &items).await;
    }
    let mut pending_order = PendingOrder::start(shop, "coordinator-killed", 2, &items);
    let done = last_step(shop, &items);
    let paused = pending_order.watch.reach(done).await?;
    let xid = paused.step.xid.clone();
    shop.operator.until_done(&xid, done).await?;
    for part in shop.agents() {
        shop.freeze(part)?;
    }
    drop(paused);
    pending_order.ordered().await?;
    shop.operator
        .until_status(&xid, TransactionStatus::Committing)
        .await?;

    shop.kill(Part::Coordinator)?;
    shop.restart(Part::Coordinator)?;
    shop.ready(Part::Coordinator).await?;
    let detail = shop
        .operator
        .until_status(&xid, TransactionStatus::Committing)
        .await?;
    let summary = detail.summary.unwrap_or_default();
    // The parcel's saga step needs no phase two, so it is not counted.
    let unfinished = save_step(&items) + 1;
    ensure!(
        summary.decision() == Decision::Commit && summary.unfinished_branches == unfinished,
        "after the restart {} branches are unfinished instead of {unfinished}",
        summary.unfinished_branches
    );
    ensure!(
        shop.databases.nothing_left().await.is_err(),
        "phase two ran before the agents resumed"
    );
    for part in shop.agents() {
        shop.thaw(part)?;
    }
    shop.operator
        .until_status(&xid, TransactionStatus::Committed)
        .await?;
    settled_as(shop, before.with("coordinator-killed", 2, &items)).await?;
    for part in shop.agents() {
        shop.ready(part).await?;
    }
    shop.ready(Part::Front).await?;
    Ok("the coordinator recovered the decision and completed phase two".to_owned())
}

/// Kills the coordinator during a saga, which has no phase two. The coordinator has ordered the
/// last step from a suspended service, and must order it again after its restart.
async fn coordinator_of_a_saga(shop: &mut Shop, before: Books, items: &[Item]) -> Result<String> {
    let mut pending_order = PendingOrder::start(shop, "coordinator-killed", 2, items);
    let done = save_step(items);
    let paused = pending_order.watch.reach(done).await?;
    let xid = paused.step.xid.clone();
    shop.operator.until_done(&xid, done).await?;
    shop.freeze(Part::Account)?;
    pending_order.watch.leave();
    drop(paused);
    shop.operator.until_runs(&xid, "account").await?;

    shop.kill(Part::Coordinator)?;
    shop.restart(Part::Coordinator)?;
    shop.ready(Part::Coordinator).await?;
    let detail = shop
        .operator
        .until_status(&xid, TransactionStatus::Active)
        .await?;
    let done_since = detail.branches.iter().any(|branch| {
        let is_over = matches!(branch.status.as_str(), "done" | "finished");
        branch.step == "account" && is_over
    });
    ensure!(
        !done_since,
        "the account service debited the money while it was suspended"
    );
    shop.thaw(Part::Account)?;
    shop.operator
        .until_status(&xid, TransactionStatus::Committed)
        .await?;
    pending_order.ordered().await?;
    settled_as(shop, before.with("coordinator-killed", 2, items)).await?;
    for part in [Part::Account, Part::Front] {
        shop.ready(part).await?;
    }
    Ok("the coordinator recovered the saga and resumed it".to_owned())
}

/// Kills the front before it requests the decision, so the coordinator rolls the order back. A saga
/// does not need the front, and continues.
pub(super) async fn front(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let items = [item(TEAPOT, 1), item(CUP, 1), item(SEAT, 1)];
    let is_saga = shop.mode == ShopMode::Saga;
    let (done, timeout_ms) = if is_saga {
        (save_step(&items), 0)
    } else {
        (last_step(shop, &items), ORDER_TIMEOUT_MS)
    };
    let mut pending_order = PendingOrder::start_within(shop, "front-killed", 3, &items, timeout_ms);
    let paused = pending_order.watch.reach(done).await?;
    let xid = paused.step.xid.clone();
    until_reported(shop, &xid, done).await?;
    if shop.side_effects.is_some() {
        // Check that the cascades and triggers in all three databases have made their changes, so
        // that the rollback has to undo them.
        checked_books(shop).await?;
    }
    shop.kill(Part::Front)?;
    drop(paused);
    ensure!(
        pending_order.answer().await?.is_err(),
        "the order succeeded although the front was killed"
    );
    let what = if is_saga {
        shop.operator
            .until_status(&xid, TransactionStatus::Committed)
            .await?;
        settled_as(shop, before.with("front-killed", 3, &items)).await?;
        "the coordinator ran the remaining steps without the front".to_owned()
    } else {
        let reason = rolled_back(shop, &xid).await?;
        settled_as(shop, before).await?;
        format!("rolled back by the coordinator: {reason}")
    };
    shop.restart(Part::Front)?;
    shop.ready(Part::Front).await?;
    Ok(what)
}
