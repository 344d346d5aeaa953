//! Scenarios for message mode: a saved order is processed exactly once, whichever process is
//! killed.

use anyhow::{Result, ensure};
use shop_api::v1::{Item, PlaceOrderRequest};
use tokio::task::JoinSet;
use tonic::Code;

use super::{PendingOrder, SETTLE_LIMIT, Scenario, item, rolled_back, settled, settled_as};
use crate::{
    books::{CUP, LAST_TICKETS, POOR_USER, RICH_USERS, TEAPOT},
    broker,
    shop::{Part, Shop, free_port},
    wait::until,
};

pub(super) const ALL: [Scenario; 8] = [
    Scenario {
        name: "committed-order",
        about: "an order's messages update the stock and the account",
        run: |shop| Box::pin(committed(shop)),
    },
    Scenario {
        name: "short-of-money",
        about: "the account has too little money: messages cancel the order",
        run: |shop| Box::pin(short_of_money(shop)),
    },
    Scenario {
        name: "order-rolled-back",
        about: "the order's transaction rolls back: no message is sent",
        run: |shop| Box::pin(never_sent(shop)),
    },
    Scenario {
        name: "hot-product",
        about: "64 customers compete for the last 48 tickets",
        run: |shop| Box::pin(hot_product(shop)),
    },
    Scenario {
        name: "relay-killed",
        about: "the service that sends the orders' messages is killed",
        run: |shop| Box::pin(killed(shop, Part::Order)),
    },
    Scenario {
        name: "subscriber-killed",
        about: "the service that debits the account is killed",
        run: |shop| Box::pin(killed(shop, Part::Account)),
    },
    Scenario {
        name: "coordinator-killed",
        about: "the coordinator is killed while it delivers messages",
        run: |shop| Box::pin(killed(shop, Part::Coordinator)),
    },
    Scenario {
        name: "broker-killed",
        about: "Redis is the message broker, and is killed",
        run: |shop| Box::pin(broker_killed(shop)),
    },
];

async fn committed(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let items = [item(TEAPOT, 1), item(CUP, 4)];
    let placed = PendingOrder::start(shop, "committed", 1, &items)
        .ordered()
        .await?;
    settled_as(shop, before.with("committed", 1, &items)).await?;
    Ok(format!("order {} is paid", placed.order))
}

async fn short_of_money(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let placed = PendingOrder::start(shop, "short", POOR_USER, &[item(TEAPOT, 3)])
        .ordered()
        .await?;
    settled_as(shop, before).await?;
    Ok(format!(
        "order {} was canceled and its items were restocked",
        placed.order
    ))
}

async fn never_sent(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let mut pending_order = PendingOrder::start(shop, "late", 1, &[item(TEAPOT, 2)]);
    let paused = pending_order.watch.reach(1).await?;
    ensure!(
        shop.databases.messages().await? == 1,
        "the order's message should wait for the decision"
    );
    let reason = rolled_back(shop, &paused.step.xid).await?;
    drop(paused);
    ensure!(
        pending_order.answer().await?.is_err(),
        "the order should have been refused"
    );
    settled_as(shop, before).await?;
    Ok(format!(
        "{reason}; its message was deleted without being sent"
    ))
}

async fn hot_product(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?.orders.len();
    // The cup is deducted first, and must be restocked if no ticket is left.
    let customers = order_for_all_customers(shop, "hot", &[item(CUP, 1), item(LAST_TICKETS, 1)]);
    customers
        .join_all()
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    let served = (settled(shop).await?.orders.len() - before) as i64;
    ensure!(
        served == LAST_TICKETS.count,
        "{served} customers got a ticket"
    );
    Ok(format!(
        "{served} sold, {} orders canceled",
        RICH_USERS - served
    ))
}

async fn killed(shop: &mut Shop, part: Part) -> Result<String> {
    kill_during_orders(shop, part.name(), |shop| shop.kill(part)).await
}

async fn broker_killed(shop: &mut Shop) -> Result<String> {
    settled(shop).await?;
    let port = free_port()?;
    let mut redis = broker::start(shop.home(), port)?;
    shop.use_broker(Some(format!("redis://127.0.0.1:{port}")))
        .await?;
    let played = kill_during_orders(shop, "broker", |shop| {
        redis.kill()?;
        redis = broker::start(shop.home(), port)?;
        Ok(())
    });
    let played = played.await;
    shop.use_broker(None).await?;
    played
}

/// Kills a process as soon as the first of many orders is paid, and checks that each order is
/// processed exactly once.
async fn kill_during_orders(
    shop: &mut Shop,
    name: &str,
    kill: impl FnOnce(&mut Shop) -> Result<()>,
) -> Result<String> {
    let before = settled(shop).await?;
    let items = [item(CUP, 1)];
    let customers = order_for_all_customers(shop, name, &items);
    let paid = until("an order is paid", SETTLE_LIMIT, async || {
        let orders = shop.databases.read().await?.orders;
        let paid = orders.values().filter(|order| order.paid > 0).count() - before.orders.len();
        ensure!(paid > 0, "no order is paid yet");
        Ok(paid)
    });
    let paid = paid.await?;
    kill(shop)?;
    shop.restore().await?;
    customers
        .join_all()
        .await
        .into_iter()
        .collect::<Result<()>>()?;
    let after = (1..=RICH_USERS).fold(before, |books, user| {
        books.with(&format!("{name}-{user}"), user, &items)
    });
    settled_as(shop, after).await?;
    Ok(format!(
        "killed after {paid} of {RICH_USERS} orders were paid; each was processed exactly once"
    ))
}

/// Places an order for every customer concurrently, and retries each until it is saved.
fn order_for_all_customers(shop: &Shop, name: &str, items: &[Item]) -> JoinSet<Result<()>> {
    let customers = (1..=RICH_USERS).map(|user| {
        let order = PlaceOrderRequest {
            reference: format!("{name}-{user}"),
            user,
            items: items.to_vec(),
            ..PlaceOrderRequest::default()
        };
        let front = shop.front.clone();
        until("an order is saved", SETTLE_LIMIT, move || {
            let (front, order) = (front.clone(), order.clone());
            async move {
                match front.place_order(order).await {
                    Err(status) if status.code() != Code::AlreadyExists => Err(status.into()),
                    _ => Ok(()),
                }
            }
        })
    });
    customers.collect()
}
