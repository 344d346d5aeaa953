//! The scenarios for proxies that hold sessions. A session ends with its proxy until it is
//! prepared, which happens only when the front requests the commit.

use accede_proto::v1::Status as TransactionStatus;
use anyhow::Result;
use shop_api::v1::Item;
use tonic::Code;

use super::{
    COMMITTED, CROSSING_ORDERS, FRONT_KILLED, HOT_PRODUCT, PendingOrder, SERVICE_KILLED,
    SHORT_OF_MONEY, Scenario, item, last_step, proxy, rolled_back, settled, settled_as,
};
use crate::{
    books::{CUP, TEAPOT},
    shop::{Part, Shop},
};

pub(super) const ALL: [Scenario; 8] = [
    COMMITTED,
    SHORT_OF_MONEY,
    SERVICE_KILLED,
    Scenario {
        name: "coordinator-killed",
        about: "the coordinator is killed while the branches prepare",
        run: |shop| Box::pin(coordinator_killed(shop)),
    },
    FRONT_KILLED,
    HOT_PRODUCT,
    CROSSING_ORDERS,
    Scenario {
        run: |shop| Box::pin(proxy_killed(shop)),
        ..proxy::KILLED
    },
];

fn items() -> [Item; 2] {
    [item(TEAPOT, 1), item(CUP, 2)]
}

async fn coordinator_killed(shop: &mut Shop) -> Result<String> {
    commits_without(shop, &[Part::Coordinator], "coordinator-killed", 2).await?;
    Ok("the coordinator recovered the votes and completed the commit".to_owned())
}

async fn proxy_killed(shop: &mut Shop) -> Result<String> {
    // Once when the order needs the proxy again, and once when only its commit is left.
    let last = last_step(shop, &items());
    loses_its_session(shop, Part::StockProxy, 1, 10).await?;
    loses_its_session(shop, Part::AccountProxy, last, 11).await?;
    let prepared = [Part::StockProxy, Part::OrderProxy];
    commits_without(shop, &prepared, "proxies", 13).await?;
    Ok("2 orders lost a session and rolled back, and 1 prepared order committed".to_owned())
}

/// Replaces a proxy after this step. The order must not continue on a new session.
async fn loses_its_session(shop: &mut Shop, proxy: Part, step: u32, user: i64) -> Result<()> {
    let before = settled(shop).await?;
    let mut pending_order = PendingOrder::start(shop, proxy.name(), user, &items());
    let paused = pending_order.watch.reach(step).await?;
    let xid = paused.step.xid.clone();
    shop.kill(proxy)?;
    shop.restore().await?;
    drop(paused);
    pending_order.refused(Code::Aborted, "").await?;
    rolled_back(shop, &xid).await?;
    settled_as(shop, before).await
}

/// Kills and restarts these processes when the stock and the order are prepared. The account's
/// proxy is suspended until then, so that there is no decision yet.
async fn commits_without(
    shop: &mut Shop,
    parts: &[Part],
    reference: &str,
    user: i64,
) -> Result<()> {
    let (before, items) = (settled(shop).await?, items());
    let mut pending_order = PendingOrder::start(shop, reference, user, &items);
    let paused = pending_order.watch.reach(last_step(shop, &items)).await?;
    let xid = paused.step.xid.clone();
    shop.freeze(Part::AccountProxy)?;
    drop(paused);
    shop.operator.until_done(&xid, 2).await?;
    for &part in parts {
        shop.kill(part)?;
    }
    shop.restore().await?;
    pending_order.ordered().await?;
    shop.operator
        .until_status(&xid, TransactionStatus::Committed)
        .await?;
    settled_as(shop, before.with(reference, user, &items)).await
}
