//! Scenarios that place orders through a gateway, which begins and ends their transactions.

use std::time::Duration;

use accede_proto::v1::Status as TransactionStatus;
use anyhow::{Result, ensure};
use futures_util::future::join_all;
use shop_api::v1::{PlaceOrderRequest, PlaceOrderResponse};
use tonic::{Code, Status};

use super::{
    COMMITTED, PendingOrder, SHORT_OF_MONEY, Scenario, item, last_step, order, rolled_back,
    settled, settled_as,
};
use crate::{
    books::{CUP, POOR_USER, TEAPOT},
    gateway::TOKEN,
    shop::{Part, Shop},
    wait::until,
};

const LIMIT: Duration = Duration::from_secs(60);

pub(super) const ALL: [Scenario; 6] = [
    COMMITTED,
    SHORT_OF_MONEY,
    Scenario {
        name: "double-click",
        about: "an order is sent 16 times concurrently with one idempotency key",
        run: |shop| Box::pin(double_click(shop)),
    },
    Scenario {
        name: "answer-lost",
        about: "an order commits, its response is lost, and the gateway is killed",
        run: |shop| Box::pin(answer_lost(shop)),
    },
    Scenario {
        name: "gateway-killed",
        about: "the gateway is killed in the middle of an order",
        run: |shop| Box::pin(killed(shop)),
    },
    Scenario {
        name: "new-routes",
        about: "unknown callers, excess requests and an invalid routes file are refused",
        run: |shop| Box::pin(new_routes(shop)),
    },
];

/// Places an order with its reference as the idempotency key.
fn send(
    shop: &Shop,
    order: &PlaceOrderRequest,
) -> impl Future<Output = Result<PlaceOrderResponse, Status>> + use<> {
    shop.front
        .clone()
        .place_order_as(TOKEN, Some(order.reference.clone()), order.clone())
}

async fn repeat(shop: &Shop, order: &PlaceOrderRequest) -> Result<PlaceOrderResponse> {
    until("the order succeeds", LIMIT, async || {
        Ok(send(shop, order).await?)
    })
    .await
}

async fn double_click(shop: &mut Shop) -> Result<String> {
    let (before, order) = (settled(shop).await?, order("double", 2, &[item(CUP, 2)]));
    let answers = join_all((0..16).map(|_| send(shop, &order))).await;
    let placed = repeat(shop, &order).await?;
    for answer in &answers {
        let is_right = answer.as_ref().map_or_else(
            |status| status.message().contains("is still in progress"),
            |one| *one == placed,
        );
        ensure!(
            is_right,
            "unexpected response to a duplicate request: {answer:?}"
        );
    }
    let other = send(
        shop,
        &PlaceOrderRequest {
            user: 3,
            ..order.clone()
        },
    )
    .await;
    ensure!(
        other.is_err_and(|status| status.message().contains("a different request")),
        "the idempotency key was not refused for a different order"
    );
    settled_as(shop, before.with("double", 2, &order.items)).await?;
    Ok(format!(
        "only order {} was created, and its duplicates got the same response",
        placed.order
    ))
}

async fn answer_lost(shop: &mut Shop) -> Result<String> {
    let (before, order) = (settled(shop).await?, order("lost", 3, &[item(TEAPOT, 1)]));
    let lost_response = send(shop, &order).await?;
    shop.operator
        .until_status(&lost_response.xid, TransactionStatus::Committed)
        .await?;
    for part in [Part::Gateway, Part::Coordinator] {
        shop.kill(part)?;
    }
    shop.restore().await?;
    ensure!(
        repeat(shop, &order).await? == lost_response,
        "the retry got a different response"
    );
    settled_as(shop, before.with("lost", 3, &order.items)).await?;
    Ok(
        "the restarted gateway replayed the response from the restarted coordinator's log"
            .to_owned(),
    )
}

async fn killed(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let order = PlaceOrderRequest {
        observer: shop.observers.url(),
        ..order("half", 4, &[item(CUP, 1)])
    };
    let mut watch = shop.observers.watch("half");
    let answer = tokio::spawn(send(shop, &order));
    let paused = watch.reach(last_step(shop, &order.items)).await?;
    let xid = paused.step.xid.clone();
    shop.kill(Part::Gateway)?;
    drop((paused, watch));
    ensure!(
        answer.await?.is_err(),
        "the order succeeded although the gateway was killed"
    );
    shop.restore().await?;
    let placed = repeat(shop, &order).await?;
    let reason = rolled_back(shop, &xid).await?;
    settled_as(shop, before.with("half", 4, &order.items)).await?;
    Ok(format!(
        "rolled back ({reason}); the retry then created order {}",
        placed.order
    ))
}

async fn new_routes(shop: &mut Shop) -> Result<String> {
    let (before, gateway, items) = (settled(shop).await?, shop.gateway(), [item(TEAPOT, 1)]);
    let stranger = shop
        .front
        .clone()
        .place_order_as("guessed", None, order("stranger", 5, &items))
        .await;
    ensure!(
        matches!(&stranger, Err(status) if status.code() == Code::Unauthenticated),
        "unexpected response to an unknown caller: {stranger:?}"
    );
    let counted = async |line: &str| {
        until(line, LIMIT, async || {
            ensure!(
                gateway.metrics().await?.contains(line),
                "the metric is not reported yet"
            );
            Ok(())
        })
        .await
    };
    gateway.write_routes("timeout =", "timeuot =")?;
    counted(r#"result="refused""#).await?;
    PendingOrder::start(shop, "still-served", 5, &items)
        .ordered()
        .await?;
    gateway.write_routes("= 100", "= 1")?;
    counted(r#"result="taken""#).await?;
    join_all((0..8).map(|_| {
        shop.front
            .clone()
            .place_order(order("flood", POOR_USER, &items))
    }))
    .await;
    counted(r#"status="429""#).await?;
    gateway.write_routes("", "")?;
    settled_as(shop, before.with("still-served", 5, &items)).await?;
    Ok(
        "the previous routes stayed in effect; a new rate limit applied without a restart"
            .to_owned(),
    )
}
