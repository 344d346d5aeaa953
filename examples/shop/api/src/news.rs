//! What the services tell each other in the mode message.
//!
//! ```text
//! order.placed ─▶ stock ─ goods.taken ─▶ account ─ order.paid ─▶ order: notes the price
//!                   │                       └─ payment.refused ─▶ stock: puts the goods back
//!                   └─ order.refused ─▶ order: strikes it out ◀─ order.refused ─┘
//! ```

use accede_rm_agent::{
    Error, RmAgentBuilder,
    message::{Broker, Message, Subscriber},
};
use serde::{Deserialize, Serialize};

use crate::steps::TakeGoods;

/// The body of all messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    /// Its number.
    pub order: i64,
    /// Who ordered.
    pub user: i64,
    /// What.
    pub items: Vec<TakeGoods>,
    /// In cents; known once the goods are taken.
    pub price: i64,
}

impl Order {
    /// Tells of it. The orders of one customer are served one after the other.
    ///
    /// # Errors
    /// It cannot be written as JSON.
    pub fn news(&self, topic: &str) -> sqlx::Result<Message> {
        Ok(Message::json(topic, self)?.key(self.user))
    }
}

/// Has an agent serve subscribers: through the broker that `SHOP_BROKER` names, else through the
/// coordinator.
///
/// # Errors
/// The variable holds no URL of a broker.
pub fn subscribe(
    mut agent: RmAgentBuilder,
    database: &str,
    subscribers: &[Subscriber],
) -> Result<RmAgentBuilder, Error> {
    if let Ok(url) = std::env::var("SHOP_BROKER") {
        agent = agent.broker(Broker::new(&url)?);
    }
    Ok(subscribers.iter().fold(agent, |agent, subscriber| {
        agent.subscriber(database, subscriber)
    }))
}

/// Writes a service's `handlers!` for each kind of database, and `subscribers`, which chooses among them.
#[macro_export]
macro_rules! subscribers_by_database {
    ($handlers:ident) => {
        $handlers!(postgres, accede_rm_agent::FencedTransaction);
        $handlers!(mariadb, accede_rm_agent::mariadb::FencedTransaction);
        $handlers!(sqlite, accede_rm_agent::sqlite::FencedTransaction);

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
