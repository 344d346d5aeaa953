//! Places an order in message mode. The order is only saved; messages update the stock and the
//! account later, so its price is not known yet.

use accede::{client::current_xid, transaction};
use shop_api::v1::{CreateOrderRequest, PlaceOrderRequest, PlaceOrderResponse};

use crate::{Shop, ShopError, observer::Observer};

/// Saves an order. Its message is sent only after this transaction commits.
#[transaction(name = "place-order", timeout = "5s")]
pub(crate) async fn place(
    shop: &Shop,
    order: PlaceOrderRequest,
    observer: &mut Observer,
) -> Result<PlaceOrderResponse, ShopError> {
    let PlaceOrderRequest {
        reference,
        user,
        items,
        ..
    } = order;
    let create = CreateOrderRequest {
        reference,
        user,
        items,
        paid: 0,
    };
    let order = shop.orders.clone().create(create).await?.into_inner().order;
    observer.reached("order").await?;
    let xid = current_xid().map_or_else(String::new, |xid| xid.to_string());
    Ok(PlaceOrderResponse {
        order,
        xid,
        paid: 0,
    })
}
