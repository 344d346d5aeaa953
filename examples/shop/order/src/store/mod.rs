//! Order storage, and how each mode updates it.
//!
//! | mode | orders |
//! |---|---|
//! | at, tcc, 3pc | AT, in [`branches`]: there is nothing to reserve |
//! | xa, mixed | XA, in [`branches`]: an order is invisible until it commits |
//! | message | updated by subscribers, in [`messages`] |
//! | saga | saved by a step, in [`steps`] |
//!
//! In mixed mode, an order also has a parcel, which a saga step packs.

mod branches;
mod messages;
mod sql;
mod steps;

use std::sync::Arc;

use accede::{Accede, Builder};
use shop_api::{database::DatabaseKind, home::Home, mode::ShopMode, news, v1::CreateOrderRequest};

use self::steps::Steps;

/// The database's resource name, which operators see.
const RESOURCE: &str = "order-db";

/// The database operations that the service needs.
#[tonic::async_trait]
pub(crate) trait Store: Send + Sync {
    /// Saves an order and returns its number, or `None` if an order with its reference already
    /// exists.
    async fn save_order(&self, order: &Arc<CreateOrderRequest>) -> sqlx::Result<Option<i64>>;
}

/// Starts Accede with the database at this URL, and creates the tables.
pub(crate) async fn open(
    accede: Builder,
    url: &str,
    mode: ShopMode,
) -> anyhow::Result<(Accede<()>, Box<dyn Store>)> {
    let kind = DatabaseKind::of(url)?;
    mode.check(kind).map_err(anyhow::Error::msg)?;
    let home = Home {
        resource: RESOURCE,
        kind,
        url,
        xa: matches!(mode, ShopMode::Xa | ShopMode::Mixed),
    };
    let accede = home.with(accede);
    let accede = match mode {
        ShopMode::Message => news::subscribe(accede, RESOURCE, &messages::subscribers(kind))?,
        ShopMode::Saga => accede.agent(|agent| agent.saga_step(RESOURCE, &Steps::of(kind).write)),
        ShopMode::Mixed => accede.agent(|agent| agent.saga_step(RESOURCE, &Steps::of(kind).pack)),
        _ => accede,
    };
    let accede = accede.start().await?;
    home.create_tables(&accede, tables).await?;
    let store = home.branches(&accede)?;
    match mode {
        ShopMode::Message => Ok((accede, Box::new(messages::PublishingStore(store)))),
        _ => Ok((accede, Box::new(store))),
    }
}

fn tables(kind: DatabaseKind) -> &'static str {
    match kind {
        DatabaseKind::Postgres => include_str!("../../migrations/postgres/0001_orders.sql"),
        DatabaseKind::MariaDb | DatabaseKind::MySql => {
            include_str!("../../migrations/mariadb/0001_orders.sql")
        }
        DatabaseKind::Sqlite => include_str!("../../migrations/sqlite/0001_orders.sql"),
    }
}
