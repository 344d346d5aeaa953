//! A scenario that kills each service's `accede proxy` with SIGKILL in the middle of an order.

use accede_proto::v1::Status as TransactionStatus;
use anyhow::{Result, ensure};
use tonic::Code;

use super::{PendingOrder, Scenario, item, last_step, rolled_back, settled, settled_as};
use crate::{
    books::{CUP, TEAPOT},
    shop::{Part, Shop},
};

pub(super) const KILLED: Scenario = Scenario {
    name: "proxy-killed",
    about: "each service's proxy is killed in the middle of an order",
    run: |shop| Box::pin(run(shop)),
};

async fn run(shop: &mut Shop) -> Result<String> {
    // Use customers with no order yet: a first order deletes rows by cascade, which a rollback must
    // restore.
    for (proxy, user) in Part::PROXIES.into_iter().zip(10..) {
        before_the_next_step(shop, proxy, user).await?;
    }
    after_the_last_step(shop, 13).await?;
    Ok("3 unfinished orders rolled back, and 1 finished order committed".to_owned())
}

/// Kills a proxy when the order has deducted its first product and still needs every service.
async fn before_the_next_step(shop: &mut Shop, proxy: Part, user: i64) -> Result<()> {
    let before = settled(shop).await?;
    let items = [item(TEAPOT, 1), item(CUP, 2)];
    let mut pending_order = PendingOrder::start(shop, proxy.name(), user, &items);
    let paused = pending_order.watch.reach(1).await?;
    let xid = paused.step.xid.clone();
    shop.operator.until_done(&xid, 1).await?;
    shop.kill(proxy)?;
    drop(paused);
    pending_order.refused(Code::Aborted, "").await?;
    if proxy == Part::StockProxy {
        shop.operator
            .until_status(&xid, TransactionStatus::RollingBack)
            .await?;
        let middle = shop.databases.read().await?;
        ensure!(
            middle.stock[&TEAPOT.number] == before.stock[&TEAPOT.number] - 1,
            "the stock change was undone while its proxy was down"
        );
    }
    shop.restore().await?;
    rolled_back(shop, &xid).await?;
    settled_as(shop, before).await
}

/// Kills all proxies when all branches are done, so the order must commit without them. The order
/// gets that far only if every service has reconnected since the earlier kills.
async fn after_the_last_step(shop: &mut Shop, user: i64) -> Result<()> {
    let before = settled(shop).await?;
    let items = [item(TEAPOT, 1), item(CUP, 2)];
    let mut pending_order = PendingOrder::start(shop, "proxies", user, &items);
    let done = last_step(shop, &items);
    let paused = pending_order.watch.reach(done).await?;
    let xid = paused.step.xid.clone();
    shop.operator.until_done(&xid, done).await?;
    for proxy in Part::PROXIES {
        shop.kill(proxy)?;
    }
    drop(paused);
    pending_order.ordered().await?;
    shop.restore().await?;
    shop.operator
        .until_status(&xid, TransactionStatus::Committed)
        .await?;
    settled_as(shop, before.with("proxies", user, &items)).await
}
