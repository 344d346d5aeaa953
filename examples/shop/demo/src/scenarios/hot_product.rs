//! A scenario in which many customers contend for one row.

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::join_all;
use shop_api::v1::{Item, PlaceOrderRequest};
use tonic::Code;

use super::{item, settled, settled_as};
use crate::{
    books::{LAST_TICKETS, RICH_USERS},
    shop::Shop,
};

/// How many times a customer tries an order that fails with a retryable error.
const ATTEMPTS: u32 = 20;

/// The result of one customer's attempts to buy a ticket.
struct Customer {
    user: i64,
    got_it: bool,
    /// Orders that were rolled back after a transient failure and retried.
    again: u32,
}

pub(super) async fn run(shop: &mut Shop) -> Result<String> {
    let before = settled(shop).await?;
    let stock = before.stock[&LAST_TICKETS.number];
    let items = [item(LAST_TICKETS, 1)];
    let customers = join_all((1..=RICH_USERS).map(|user| buy(shop, user, &items))).await;
    let customers: Vec<Customer> = customers.into_iter().collect::<Result<_>>()?;

    let mut expected = before;
    for customer in customers.iter().filter(|customer| customer.got_it) {
        expected = expected.with(&reference(customer.user), customer.user, &items);
    }
    // The databases must contain exactly the confirmed orders.
    settled_as(shop, expected).await?;
    let sold = i64::try_from(customers.iter().filter(|customer| customer.got_it).count())?;
    ensure!(
        sold == stock,
        "{sold} of {stock} tickets were sold to {RICH_USERS} customers"
    );
    let again: u32 = customers.iter().map(|customer| customer.again).sum();
    Ok(format!(
        "{sold} sold, {} refused as \"sold out\", {again} retries",
        RICH_USERS - sold
    ))
}

fn reference(user: i64) -> String {
    format!("hot-{user}")
}

async fn buy(shop: &Shop, user: i64, items: &[Item]) -> Result<Customer> {
    for again in 0..ATTEMPTS {
        let order = PlaceOrderRequest {
            reference: reference(user),
            user,
            items: items.to_vec(),
            observer: String::new(),
            patience_ms: 0,
        };
        let got_it = match shop.front.clone().place_order(order).await {
            Ok(_) => true,
            Err(status) => match status.code() {
                Code::FailedPrecondition if status.message().contains("sold out") => false,
                // The order was rolled back completely, so it is safe to retry.
                Code::Aborted => continue,
                _ => bail!("customer {user}: {status}"),
            },
        };
        return Ok(Customer {
            user,
            got_it,
            again,
        });
    }
    None.with_context(|| format!("the order of customer {user} was aborted {ATTEMPTS} times"))
}
