//! The messages that the services exchange in message mode.
//!
//! ```text
//! order.placed ─▶ stock ─ goods.taken ─▶ account ─ order.paid ─▶ order: records the price
//!                   │                       └─ payment.refused ─▶ stock: restocks the items
//!                   └─ order.refused ─▶ order: cancels it ◀────── order.refused ─┘
//! ```

use accede::{
    Builder,
    agent::Error,
    message::{Broker, Message, Subscriber},
};
use serde::{Deserialize, Serialize};

use crate::steps::TakeGoods;

/// The body of every message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    /// The order number.
    pub order: i64,
    /// The customer who placed the order.
    pub user: i64,
    /// The ordered items.
    pub items: Vec<TakeGoods>,
    /// The total in cents, known once the stock is deducted.
    pub price: i64,
}

impl Order {
    /// Builds a message about this order. Messages for the same customer are handled in order.
    ///
    /// # Errors
    /// If the order cannot be serialized as JSON.
    pub fn news(&self, topic: &str) -> sqlx::Result<Message> {
        Ok(Message::json(topic, self)?.key(self.user))
    }
}

/// Adds subscribers to a service. They receive messages through the broker in `SHOP_BROKER` if it is
/// set, and otherwise through the coordinator.
///
/// # Errors
/// If the variable is not a valid broker URL.
pub fn subscribe(
    mut accede: Builder,
    database: &str,
    subscribers: &[Subscriber],
) -> Result<Builder, Error> {
    if let Ok(url) = std::env::var("SHOP_BROKER") {
        let broker = Broker::new(&url)?;
        accede = accede.agent(|agent| agent.broker(broker));
    }
    Ok(subscribers.iter().fold(accede, |accede, subscriber| {
        accede.agent(|agent| agent.subscriber(database, subscriber))
    }))
}

/// Expands a service's `handlers!` for each kind of database, and defines `subscribers`, which
/// selects among them.
#[macro_export]
macro_rules! subscribers_by_database {
    ($handlers:ident) => {
        $handlers!(postgres, accede::postgres::FencedTransaction);
        $handlers!(mariadb, accede::mariadb::FencedTransaction);
        $handlers!(sqlite, accede::sqlite::FencedTransaction);

        pub(super) fn subscribers(kind: $crate::database::DatabaseKind) -> Vec<Subscriber> {
            use $crate::database::DatabaseKind::{MariaDb, MySql, Postgres, Sqlite};
            match kind {
                Postgres => postgres::subscribers(),
                MariaDb | MySql => mariadb::subscribers(),
                Sqlite => sqlite::subscribers(),
            }
        }
    };
}
