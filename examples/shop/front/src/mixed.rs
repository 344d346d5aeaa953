//! Places an order with an explicit begin and commit. This is needed when the order has a different
//! timeout than the `#[transaction]` attribute sets, or includes a saga step that packs its
//! parcel.

use std::time::Duration;

use accede::client::{Options, Saga, Step};
use shop_api::{
    steps::{PACK_PARCEL, PackParcel},
    v1::{PlaceOrderRequest, PlaceOrderResponse},
};

use crate::{Shop, ShopError, observer::Observer, place_order};

/// Places an order, and also packs its parcel if `has_parcel` is set.
pub(crate) async fn place(
    shop: &Shop,
    order: PlaceOrderRequest,
    timeout: Duration,
    has_parcel: bool,
    observer: &mut Observer,
) -> Result<PlaceOrderResponse, ShopError> {
    let parcel = has_parcel.then(|| parcel(&order)).transpose()?;
    let options = Options::new("place-order").timeout(timeout);
    let transaction = shop.transactions.begin(options).await?;
    let work = async {
        // `place_order` joins the current transaction instead of beginning its own.
        let placed = place_order(shop, order, observer).await?;
        if let Some(parcel) = &parcel {
            parcel.run_in(&transaction).await?;
            observer.reached("parcel").await?;
        }
        Ok(placed)
    };
    let worked = transaction.scope(work).await;
    match worked {
        Ok(placed) => {
            let committed = transaction.commit().await;
            committed.map_err(accede::client::Error::from)?;
            Ok(placed)
        }
        Err(error) => {
            let error: ShopError = error;
            let back = transaction.rollback(error.to_string()).await;
            back.map_err(accede::client::Error::from)?;
            Err(error)
        }
    }
}

/// Builds a saga with one step, which packs the order's parcel.
fn parcel(order: &PlaceOrderRequest) -> Result<Saga, accede::client::Error> {
    let pieces = order.items.iter().map(|item| item.count);
    let input = PackParcel {
        reference: order.reference.clone(),
        pieces: pieces.fold(0, i64::saturating_add),
    };
    let step = Step::new("parcel", PACK_PARCEL).input(&input)?;
    Saga::builder("parcel").step(step.retry_forward()).build()
}
