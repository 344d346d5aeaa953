//! AT and XA branches. Both run the same SQL in a local transaction: AT undoes it from row images,
//! and XA prepares it.

use std::sync::Arc;

use shop_api::{home::Branches, v1::CreateOrderRequest};

use super::{
    Store,
    sql::{mariadb, postgres, sqlite},
};

/// Saves an order. The transaction may be retried, so each attempt gets its own copy of the order.
macro_rules! save_order {
    ($pool:ident, $sql:ident, $order:ident) => {
        $pool
            .run(|tx| {
                let order = Arc::clone($order);
                Box::pin(async move { $sql::save_order(tx, &order).await })
            })
            .await
    };
}

#[tonic::async_trait]
impl Store for Branches {
    async fn save_order(&self, order: &Arc<CreateOrderRequest>) -> sqlx::Result<Option<i64>> {
        match self {
            Self::Postgres(pool) => save_order!(pool, postgres, order),
            Self::PostgresXa(pool) => save_order!(pool, postgres, order),
            Self::MariaDb(pool) => save_order!(pool, mariadb, order),
            Self::MariaDbXa(pool) => save_order!(pool, mariadb, order),
            Self::Sqlite(pool) => save_order!(pool, sqlite, order),
        }
    }
}
