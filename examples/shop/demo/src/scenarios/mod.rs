//! The list of the demo's scenarios, and the helpers that they share.

mod cluster;
mod crossing;
mod gateway;
mod held;
mod hot_product;
mod killed;
mod message;
mod plain;
mod proxy;

use std::{future::Future, pin::Pin, time::Duration};

use accede_proto::v1::Status as TransactionStatus;
use anyhow::{Context as _, Result, bail, ensure};
use shop_api::{
    mode::ShopMode,
    v1::{Item, PlaceOrderRequest, PlaceOrderResponse},
};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use crate::{
    books::{Books, Product},
    observer::Watch,
    shop::Shop,
    wait::until,
};

/// How long transactions and messages may take to finish after a scenario.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

type ScenarioFuture<'a> = Pin<Box<dyn Future<Output = Result<String>> + 'a>>;

/// A scenario of the demo. Running it returns a summary for the report.
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    /// A one-line description of the scenario and its expected result.
    pub(crate) about: &'static str,
    pub(crate) run: fn(&mut Shop) -> ScenarioFuture<'_>,
}

/// Which processes run besides one coordinator and the services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Plain,
    Cluster,
    Store,
    Gateway,
    Proxies,
    HeldProxies,
}

impl Layout {
    pub(crate) const ALL: [Self; 6] = [
        Self::Plain,
        Self::Cluster,
        Self::Store,
        Self::Gateway,
        Self::Proxies,
        Self::HeldProxies,
    ];
}

/// Returns the scenarios for a mode and layout, in the order in which they run.
pub(crate) fn of(mode: ShopMode, layout: Layout) -> Vec<&'static Scenario> {
    let common: &[Scenario] = match (layout, mode) {
        (Layout::Cluster, _) => &cluster::WITH_RAFT,
        (Layout::Store, _) => &cluster::WITH_STORE,
        (Layout::Gateway, _) => &gateway::ALL,
        (Layout::HeldProxies, _) => &held::ALL,
        (_, ShopMode::Message) => &message::ALL,
        _ => &ALL,
    };
    let further = (layout == Layout::Proxies).then_some(&proxy::KILLED);
    common.iter().chain(further).collect()
}

const COMMITTED: Scenario = Scenario {
    name: "committed-order",
    about: "an order commits in all three services",
    run: |shop| Box::pin(plain::committed(shop)),
};

const SHORT_OF_MONEY: Scenario = Scenario {
    name: "short-of-money",
    about: "the account has too little money: all three services roll back",
    run: |shop| Box::pin(plain::short_of_money(shop)),
};

const SERVICE_KILLED: Scenario = Scenario {
    name: "service-killed",
    about: "a service is killed after its local commit, before the decision",
    run: |shop| Box::pin(killed::service(shop)),
};

const FRONT_KILLED: Scenario = Scenario {
    name: "front-killed",
    about: "the front is killed in the middle of an order",
    run: |shop| Box::pin(killed::front(shop)),
};

const HOT_PRODUCT: Scenario = Scenario {
    name: "hot-product",
    about: "64 customers compete for the last 48 tickets",
    run: |shop| Box::pin(hot_product::run(shop)),
};

const CROSSING_ORDERS: Scenario = Scenario {
    name: "crossing-orders",
    about: "two orders take the same products in opposite order: one wins",
    run: |shop| Box::pin(crossing::run(shop)),
};

const ALL: [Scenario; 7] = [
    COMMITTED,
    SHORT_OF_MONEY,
    SERVICE_KILLED,
    Scenario {
        name: "coordinator-killed",
        about: "the coordinator is killed between the decision and phase two",
        run: |shop| Box::pin(killed::coordinator(shop)),
    },
    FRONT_KILLED,
    HOT_PRODUCT,
    CROSSING_ORDERS,
];

fn order(reference: &str, user: i64, items: &[Item]) -> PlaceOrderRequest {
    PlaceOrderRequest {
        reference: reference.to_owned(),
        user,
        items: items.to_vec(),
        ..PlaceOrderRequest::default()
    }
}

/// An order that is being placed while the scenario watches its steps.
struct PendingOrder {
    reference: String,
    watch: Watch,
    answer: JoinHandle<Result<PlaceOrderResponse, Status>>,
}

impl PendingOrder {
    fn start(shop: &Shop, reference: &str, user: i64, items: &[Item]) -> Self {
        Self::start_within(shop, reference, user, items, 0)
    }

    /// Starts placing an order with this timeout in milliseconds, or with the default if it is 0.
    fn start_within(
        shop: &Shop,
        reference: &str,
        user: i64,
        items: &[Item],
        patience_ms: u32,
    ) -> Self {
        let watch = shop.observers.watch(reference);
        let order = PlaceOrderRequest {
            observer: shop.observers.url(),
            patience_ms,
            ..order(reference, user, items)
        };
        let answer = tokio::spawn(shop.front.clone().place_order(order));
        Self {
            reference: reference.to_owned(),
            watch,
            answer,
        }
    }

    /// Lets the order run to its end, and returns the response that the customer gets.
    async fn answer(self) -> Result<Result<PlaceOrderResponse, Status>> {
        drop(self.watch);
        Ok(self.answer.await?)
    }

    /// Like [`answer`](Self::answer), but fails unless the order was placed.
    async fn ordered(self) -> Result<PlaceOrderResponse> {
        let reference = self.reference.clone();
        self.answer()
            .await?
            .with_context(|| format!("order {reference} was refused"))
    }

    /// Like [`answer`](Self::answer), but fails unless the order was refused with this code and
    /// text.
    async fn refused(self, code: Code, text: &str) -> Result<Status> {
        let reference = self.reference.clone();
        match self.answer().await? {
            Ok(placed) => bail!(
                "order {reference} should have been refused, but was placed as {}",
                placed.order
            ),
            Err(status) => {
                ensure!(
                    status.code() == code && status.message().contains(text),
                    "order {reference} was refused for an unexpected reason: {status}"
                );
                Ok(status)
            }
        }
    }
}

/// Returns the number of the step that saves the order, which follows one stock step per item.
fn save_step(items: &[Item]) -> u32 {
    items.len() as u32 + 1
}

/// The number of an order's last step.
fn last_step(shop: &Shop, items: &[Item]) -> u32 {
    // After the order is saved, one step debits the account, and in mixed mode another packs the
    // parcel.
    save_step(items) + 1 + u32::from(shop.mode == ShopMode::Mixed)
}

fn item(product: Product, count: i64) -> Item {
    Item {
        product: product.number,
        count,
    }
}

/// Waits until no work is in progress and the invariants hold, and returns the databases' contents.
pub(crate) async fn settled(shop: &Shop) -> Result<Books> {
    until(
        "all transactions have finished and the data adds up",
        SETTLE_LIMIT,
        async || {
            shop.operator.nothing_open().await?;
            shop.databases.nothing_left().await?;
            checked_books(shop).await
        },
    )
    .await
}

/// Reads the databases' contents, and fails if any order was applied only in part.
async fn checked_books(shop: &Shop) -> Result<Books> {
    let books = shop.databases.read().await?;
    books.check()?;
    if let Some(side_effects) = &shop.side_effects {
        side_effects.check(&shop.databases, &books).await?;
    }
    Ok(books)
}

/// Waits until no work is in progress, and checks that the databases contain `expected`.
async fn settled_as(shop: &Shop, expected: Books) -> Result<()> {
    let books = settled(shop).await?;
    ensure!(
        books == expected,
        "the databases do not contain the expected data: {}",
        differences(&expected, &books)
    );
    Ok(())
}

fn differences(expected: &Books, found: &Books) -> String {
    let mut all = Vec::new();
    for (product, count) in &expected.stock {
        let other = found.stock.get(product);
        if other != Some(count) {
            all.push(format!("product {product}: {other:?} instead of {count}"));
        }
    }
    for (user, balance) in &expected.balances {
        let other = found.balances.get(user);
        if other != Some(balance) {
            all.push(format!("user {user}: {other:?} instead of {balance}"));
        }
    }
    let names = expected.orders.keys().chain(found.orders.keys());
    for name in names.collect::<std::collections::BTreeSet<_>>() {
        let (one, other) = (expected.orders.get(name), found.orders.get(name));
        if one != other {
            all.push(format!("order {name}: {other:?} instead of {one:?}"));
        }
    }
    all.join("; ")
}

/// Waits until the transaction is rolled back, and returns the reason.
async fn rolled_back(shop: &Shop, xid: &str) -> Result<String> {
    let detail = shop
        .operator
        .until_status(xid, TransactionStatus::RolledBack)
        .await?;
    let reason = detail.summary.and_then(|summary| summary.reason);
    Ok(reason
        .unwrap_or_default()
        .code()
        .as_str_name()
        .to_lowercase())
}
