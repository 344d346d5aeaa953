//! The subscribers for message mode, which deduct an order's items and restock them if the payment
//! is refused.

use std::sync::Arc;

use accede::{
    message::{HandlerError, Publish as _, Received, Subscriber},
    subscriber,
};
use shop_api::news::Order;

macro_rules! handlers {
    ($kind:ident, $transaction:ty) => {
        mod $kind {
            use super::*;
            use crate::store::sql::$kind as sql;

            struct Goods;

            impl Goods {
                #[subscriber(topic = "order.placed", name = "stock.reserve")]
                async fn reserve(
                    &self,
                    tx: &mut $transaction,
                    message: Received<Order>,
                ) -> Result<(), HandlerError> {
                    let mut order = message.body;
                    let mut all = sqlx::Connection::begin(&mut **tx).await?;
                    for item in &order.items {
                        let outcome = sql::take(&mut *all, item.product, item.count).await?;
                        let Ok((unit_price, _)) = outcome.taken(item.product) else {
                            all.rollback().await?;
                            tx.publish(order.news("order.refused")?).await?;
                            return Ok(());
                        };
                        order.price += unit_price * item.count;
                    }
                    all.commit().await?;
                    tx.publish(order.news("goods.taken")?).await?;
                    Ok(())
                }

                #[subscriber(topic = "payment.refused", name = "stock.restock")]
                async fn restock(
                    &self,
                    tx: &mut $transaction,
                    message: Received<Order>,
                ) -> Result<(), HandlerError> {
                    for item in &message.body.items {
                        let back = sqlx::query(sql::GIVE_BACK)
                            .bind(item.count)
                            .bind(item.product);
                        back.execute(&mut *tx).await?;
                    }
                    tx.publish(message.body.news("order.refused")?).await?;
                    Ok(())
                }
            }

            pub(super) fn subscribers() -> Vec<Subscriber> {
                let service = Arc::new(Goods);
                vec![
                    Goods::reserve_subscriber(&service),
                    Goods::restock_subscriber(&service),
                ]
            }
        }
    };
}

shop_api::subscribers_by_database!(handlers);
