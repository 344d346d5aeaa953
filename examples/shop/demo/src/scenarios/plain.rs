//! Scenarios in which no process is killed.

use accede_proto::v1::Status as TransactionStatus;
use anyhow::{Result, ensure};
use shop_api::mode::ShopMode;
use tonic::Code;

use super::{PendingOrder, item, rolled_back, save_step, settled, settled_as};
use crate::{
    books::{CUP, POOR_USER, SEAT, TEAPOT},
    shop::Shop,
};

pub(super) async fn committed(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let items = [item(TEAPOT, 1), item(CUP, 4), item(SEAT, 2)];
    let placed = PendingOrder::start(shop, "committed", 1, &items)
        .ordered()
        .await?;
    shop.operator
        .until_status(&placed.xid, TransactionStatus::Committed)
        .await?;
    let after = before.with("committed", 1, &items);
    settled_as(shop, after.clone()).await?;
    // Send a duplicate order. The stock that it deducts before it is refused must be restored.
    PendingOrder::start(shop, "committed", 1, &items)
        .refused(Code::AlreadyExists, "already exists")
        .await?;
    settled_as(shop, after).await?;
    Ok(format!(
        "order {} was charged {} cents, and its duplicate was refused",
        placed.order, placed.paid
    ))
}

pub(super) async fn short_of_money(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let items = [item(TEAPOT, 3), item(SEAT, 1)];
    let mut pending_order = PendingOrder::start(shop, "short", POOR_USER, &items);
    // At this step the saved order and the deducted stock are visible, except for changes that XA
    // has only prepared.
    let goods_seen = if shop.mode == ShopMode::Xa { 0 } else { 3 };
    let order_seen = !matches!(shop.mode, ShopMode::Xa | ShopMode::Mixed);
    let paused = pending_order.watch.reach(save_step(&items)).await?;
    let middle = shop.databases.read().await?;
    ensure!(
        middle.orders.contains_key("short") == order_seen
            && middle.stock[&TEAPOT.number] == before.stock[&TEAPOT.number] - goods_seen,
        "stock and order should have committed locally"
    );
    let xid = paused.step.xid.clone();
    drop(paused);
    let status = pending_order
        .refused(Code::FailedPrecondition, "not enough money")
        .await?;
    rolled_back(shop, &xid).await?;
    settled_as(shop, before).await?;
    Ok(format!("refused with \"{}\"", status.message()))
}
