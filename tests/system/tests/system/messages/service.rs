//! The test service, which places orders and receives them in all of its subscriptions.

use std::{
    error::Error,
    sync::{Arc, OnceLock},
};

use accede_rm_agent::{
    AtPool, RmAgent, TransactionContext, mariadb,
    message::{Envelope, HandlerError, Message, Publish as _, Received},
    scope, sqlite, subscriber,
};
use accede_tests::service;
use accede_tm_client::{TransactionClient, Xid, global_transaction};
use serde::{Deserialize, Serialize};

pub(crate) const CUSTOMERS: i64 = 8;

/// Creates the table of customers. A customer's `version` counts their orders.
pub(crate) const ORDERS: &str = "
    CREATE TABLE customers (id bigint PRIMARY KEY, version bigint NOT NULL);
    INSERT INTO customers SELECT n, 0 FROM generate_series(0, 7) n";

/// The latest version that a subscription has received for each customer.
pub(crate) const RECEIVED: &str = "
    CREATE TABLE heard (customer bigint PRIMARY KEY, version bigint NOT NULL);
    INSERT INTO heard VALUES (0, 0), (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0)";

/// The latest version that the parcel subscription has received, in each of its databases.
pub(crate) const PARCELS: &str = "
    CREATE TABLE parcels (customer bigint PRIMARY KEY, version bigint NOT NULL);
    INSERT INTO parcels VALUES (0, 0), (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0)";

/// Whether this customer's orders use only a local transaction.
pub(crate) fn is_plain(customer: i64) -> bool {
    customer % 4 == 3
}

#[derive(Debug, Serialize, Deserialize)]
struct Placed {
    customer: i64,
    version: i64,
}

struct Shop {
    transactions: TransactionClient,
    agent: OnceLock<RmAgent>,
}

impl Shop {
    #[subscriber(topic = "order.placed", name = "stock.reserve")]
    async fn reserve(
        &self,
        tx: &mut mariadb::FencedTransaction,
        order: Received<Placed>,
    ) -> Result<(), HandlerError> {
        let next = "UPDATE heard SET version = version + 1 WHERE customer = ? AND version = ? - 1";
        let Placed { customer, version } = order.body;
        let heard = sqlx::query(next).bind(customer).bind(version);
        in_order(heard.execute(&mut *tx).await?.rows_affected())
    }

    #[subscriber(topic = "order.placed", name = "mail.thank")]
    async fn thank(
        &self,
        tx: &mut sqlite::FencedTransaction,
        order: Received<Placed>,
    ) -> Result<(), HandlerError> {
        let next = "UPDATE heard SET version = version + 1 WHERE customer = ? AND version = ? - 1";
        let Placed { customer, version } = order.body;
        let heard = sqlx::query(next).bind(customer).bind(version);
        in_order(heard.execute(&mut *tx).await?.rows_affected())
    }

    /// Updates the parcels in both databases atomically.
    #[subscriber(topic = "order.placed", name = "parcel.plan")]
    #[global_transaction(client = self.transactions, timeout = "5s")]
    async fn plan(&self, order: Envelope<Placed>) -> Result<(), Box<dyn Error + Send + Sync>> {
        let Some(order) = order.open().await? else {
            return Ok(());
        };
        let Placed { customer, version } = order.body;
        let agent = self.agent.get().ok_or("the service is starting")?;
        let next =
            "UPDATE parcels SET version = version + 1 WHERE customer = $1 AND version = $2 - 1";
        let planned = sqlx::query(next).bind(customer).bind(version);
        in_order(
            planned
                .execute(&agent.postgres_pool("orders-db")?)
                .await?
                .rows_affected(),
        )?;
        let next = "UPDATE parcels SET version = version + 1 WHERE customer = ?";
        let planned = sqlx::query(next).bind(customer);
        planned.execute(&agent.mariadb_pool("stock-db")?).await?;
        Ok(())
    }
}

/// Makes the delivery stuck if a message is a duplicate, is out of order, or belongs to an order
/// that was rolled back.
fn in_order(changed: u64) -> Result<(), HandlerError> {
    match changed {
        1 => Ok(()),
        _ => Err(HandlerError::definite(
            "this is not the customer's next order",
        )),
    }
}

async fn place(orders: AtPool, customer: i64) -> Result<(), sqlx::Error> {
    let mut tx = orders.begin().await?;
    let more = "UPDATE customers SET version = version + 1 WHERE id = $1 RETURNING version";
    let version = sqlx::query_scalar(more).bind(customer);
    let version = version.fetch_one(&mut tx).await?;
    let placed = Placed { customer, version };
    let placed = Message::json("order.placed", &placed)?.key(customer);
    tx.publish(placed).await?;
    tx.commit().await
}

/// If this process was started as a service, serves until standard input closes.
pub(crate) fn run_if_service() {
    let Some(words) = service::arguments() else {
        return;
    };
    let [coordinator, orders, stock, mails] = &words[..] else {
        panic!("four URLs, not {words:?}");
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let _inside = runtime.enter();
    let shop = Arc::new(Shop {
        transactions: TransactionClient::builder(coordinator)
            .build()
            .expect("an address"),
        agent: OnceLock::new(),
    });
    let starting = RmAgent::builder("shop")
        .coordinator(coordinator)
        .postgres("orders-db", orders)
        .mariadb("stock-db", stock)
        .sqlite("mail-db", mails)
        .subscriber("stock-db", &Shop::reserve_subscriber(&shop))
        .subscriber("mail-db", &Shop::thank_subscriber(&shop))
        .subscriber("orders-db", &Shop::plan_subscriber(&shop))
        .start();
    let agent = runtime.block_on(starting).expect("the service starts");
    let orders = shop
        .agent
        .get_or_init(|| agent)
        .postgres_pool("orders-db")
        .expect("the agent serves this database");
    service::serve(&runtime, |xid: Xid, number| {
        let customer = number % CUSTOMERS;
        let context = (!is_plain(customer)).then(|| TransactionContext::new(xid));
        let placing = scope(context, place(orders.clone(), customer));
        async move { placing.await.map_err(|error| error.to_string()) }
    });
}
