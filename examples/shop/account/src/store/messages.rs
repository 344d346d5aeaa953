//! The subscriber for message mode, which charges the customer once the stock is deducted.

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

            struct Accounts;

            impl Accounts {
                #[subscriber(topic = "goods.taken", name = "account.charge")]
                async fn charge(
                    &self,
                    tx: &mut $transaction,
                    message: Received<Order>,
                ) -> Result<(), HandlerError> {
                    let Order { user, price, .. } = message.body;
                    let topic = match sql::take(tx, user, price).await?.taken(user, price) {
                        Ok(_) => "order.paid",
                        Err(_) => "payment.refused",
                    };
                    tx.publish(message.body.news(topic)?).await?;
                    Ok(())
                }
            }

            pub(super) fn subscribers() -> Vec<Subscriber> {
                let service = Arc::new(Accounts);
                vec![Accounts::charge_subscriber(&service)]
            }
        }
    };
}

shop_api::subscribers_by_database!(handlers);
