//! Stock storage, and how each mode updates it.
//!
//! | mode | stock |
//! |---|---|
//! | at, xa | plain SQL, in [`branches`] |
//! | tcc, 3pc | reserved, in [`actions`] |
//! | message | updated by subscribers, in [`messages`] |
//! | saga | deducted by a step, in [`actions`] |
//! | mixed | AT; 3PC for seats, which must not stay blocked while the coordinator is down |

mod actions;
mod branches;
mod messages;
mod sql;

use accede::{Accede, Builder};
use shop_api::{
    database::DatabaseKind,
    home::{Branches, Home},
    mode::ShopMode,
    news,
};

use crate::StockError;
use actions::{Actions, Promise};

/// The database's resource name, which operators see.
const RESOURCE: &str = "stock-db";

/// The result of deducting stock.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The stock was deducted. `unit_price` is in cents, and `left` is the remaining quantity.
    Taken {
        unit_price: i64,
        left: i64,
    },
    SoldOut,
    UnknownProduct,
}

impl Outcome {
    /// Returns the unit price and the remaining quantity, or the reason why nothing was deducted.
    pub(crate) fn taken(self, product: i64) -> Result<(i64, i64), StockError> {
        match self {
            Self::Taken { unit_price, left } => Ok((unit_price, left)),
            Self::SoldOut => Err(StockError::SoldOut(product)),
            Self::UnknownProduct => Err(StockError::UnknownProduct(product)),
        }
    }
}

/// The database operations that the service needs.
#[tonic::async_trait]
pub(crate) trait Store: Send + Sync {
    /// Deducts this quantity from the stock, or nothing if too little is left.
    async fn take(&self, product: i64, count: i64) -> sqlx::Result<Outcome>;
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
        xa: mode == ShopMode::Xa,
    };
    let Actions {
        freeze,
        promise,
        take,
    } = Actions::of(kind);
    let accede = home.with(accede);
    let accede = match mode {
        ShopMode::At | ShopMode::Xa => accede,
        ShopMode::Tcc => accede.agent(|agent| agent.tcc(RESOURCE, &freeze)),
        ShopMode::ThreePhase | ShopMode::Mixed => {
            accede.agent(|agent| agent.three_phase(RESOURCE, &promise))
        }
        ShopMode::Message => news::subscribe(accede, RESOURCE, &messages::subscribers(kind))?,
        ShopMode::Saga => accede.agent(|agent| agent.saga_step(RESOURCE, &take)),
    };
    let accede = accede.start().await?;
    home.create_tables(&accede, tables).await?;
    let goods = home.branches(&accede)?;
    let store: Box<dyn Store> = match mode {
        // Saga steps and message subscribers are run by the coordinator, not through this store. In
        // those modes, direct gRPC calls are served as in AT.
        ShopMode::At | ShopMode::Xa | ShopMode::Saga | ShopMode::Message => Box::new(goods),
        ShopMode::Tcc => Box::new(freeze),
        ShopMode::ThreePhase => Box::new(promise),
        ShopMode::Mixed => Box::new(Mixed {
            goods,
            seats: promise,
        }),
    };
    Ok((accede, store))
}

fn tables(kind: DatabaseKind) -> &'static str {
    match kind {
        DatabaseKind::Postgres => include_str!("../../migrations/postgres/0001_stock.sql"),
        DatabaseKind::MariaDb | DatabaseKind::MySql => {
            include_str!("../../migrations/mariadb/0001_stock.sql")
        }
        DatabaseKind::Sqlite => include_str!("../../migrations/sqlite/0001_stock.sql"),
    }
}

/// The store for mixed mode, which uses 3PC for seats and AT for other products.
struct Mixed {
    goods: Branches,
    seats: Promise,
}

impl Mixed {
    /// Whether the product is reserved with 3PC. The lookup runs outside the global transaction, so
    /// that it creates no AT branch.
    async fn is_promised(&self, product: i64) -> sqlx::Result<bool> {
        let promised: Option<bool> = match &self.goods {
            Branches::Postgres(pool) => {
                let sql = sqlx::query_scalar(sql::postgres::IS_PROMISED).bind(product);
                sql.fetch_optional(pool.plain()).await?
            }
            Branches::MariaDb(pool) => {
                let sql = sqlx::query_scalar(sql::mariadb::IS_PROMISED).bind(product);
                sql.fetch_optional(pool.plain()).await?
            }
            // Mixed mode never keeps the stock in SQLite or updates it with XA.
            Branches::Sqlite(_) | Branches::PostgresXa(_) | Branches::MariaDbXa(_) => None,
        };
        Ok(promised.unwrap_or_default())
    }
}

#[tonic::async_trait]
impl Store for Mixed {
    async fn take(&self, product: i64, count: i64) -> sqlx::Result<Outcome> {
        if self.is_promised(product).await? {
            self.seats.take(product, count).await
        } else {
            self.goods.take(product, count).await
        }
    }
}
