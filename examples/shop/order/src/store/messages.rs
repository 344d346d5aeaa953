//! Publishes each new order in message mode, and subscribes to the result of its payment.

use std::sync::Arc;

use accede::{
    message::{HandlerError, Publish as _, Received, Subscriber},
    subscriber,
};
use shop_api::{home::Branches, news::Order, steps::TakeGoods, v1::CreateOrderRequest};

use super::{Store, sql};

macro_rules! handlers {
    ($kind:ident, $transaction:ty) => {
        mod $kind {
            use super::*;
            use crate::store::sql::$kind as sql;

            struct Orders;

            impl Orders {
                #[subscriber(topic = "order.paid", name = "order.settle")]
                async fn settle(
                    &self,
                    tx: &mut $transaction,
                    message: Received<Order>,
                ) -> Result<(), HandlerError> {
                    let Order { order, price, .. } = message.body;
                    sqlx::query(sql::PAID)
                        .bind(price)
                        .bind(order)
                        .execute(&mut *tx)
                        .await?;
                    Ok(())
                }

                #[subscriber(topic = "order.refused", name = "order.strike")]
                async fn strike(
                    &self,
                    tx: &mut $transaction,
                    message: Received<Order>,
                ) -> Result<(), HandlerError> {
                    for sql in [sql::DELETE_ITEMS, sql::DELETE_ORDER] {
                        sqlx::query(sql)
                            .bind(message.body.order)
                            .execute(&mut *tx)
                            .await?;
                    }
                    Ok(())
                }
            }

            pub(super) fn subscribers() -> Vec<Subscriber> {
                let service = Arc::new(Orders);
                vec![
                    Orders::settle_subscriber(&service),
                    Orders::strike_subscriber(&service),
                ]
            }
        }
    };
}

shop_api::subscribers_by_database!(handlers);

/// A store that saves an order and publishes its message in one local transaction.
pub(super) struct PublishingStore(pub(super) Branches);

macro_rules! place {
    ($pool:ident, $kind:ident, $wanted:ident) => {{
        let mut tx = $pool.begin().await?;
        let order = sql::$kind::save_order(&mut tx, $wanted).await?;
        if let Some(order) = order {
            tx.publish(placed(order, $wanted).news("order.placed")?)
                .await?;
        }
        tx.commit().await.map(|()| order)
    }};
}

fn placed(order: i64, wanted: &CreateOrderRequest) -> Order {
    let items = wanted.items.iter().map(|item| TakeGoods {
        product: item.product,
        count: item.count,
    });
    Order {
        order,
        user: wanted.user,
        items: items.collect(),
        price: 0,
    }
}

#[tonic::async_trait]
impl Store for PublishingStore {
    async fn save_order(&self, order: &Arc<CreateOrderRequest>) -> sqlx::Result<Option<i64>> {
        match &self.0 {
            Branches::Postgres(pool) => place!(pool, postgres, order),
            Branches::PostgresXa(pool) => place!(pool, postgres, order),
            Branches::MariaDb(pool) => place!(pool, mariadb, order),
            Branches::MariaDbXa(pool) => place!(pool, mariadb, order),
            Branches::Sqlite(pool) => place!(pool, sqlite, order),
        }
    }
}
