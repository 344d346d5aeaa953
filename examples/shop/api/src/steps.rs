//! The JSON inputs and results of saga steps, in the saga and mixed modes.

use serde::{Deserialize, Serialize};

/// The action that deducts stock. Takes [`TakeGoods`] and returns [`Taken`].
pub const TAKE_GOODS: &str = "stock.take";
/// The action that packs a parcel. Takes [`PackParcel`].
pub const PACK_PARCEL: &str = "parcel.pack";
/// The action that saves an order. Takes [`WriteDown`] and returns [`WrittenDown`].
pub const WRITE_DOWN: &str = "order.write";
/// The action that charges the customer for an order. Takes [`TakeMoney`].
pub const TAKE_MONEY: &str = "account.take";

/// The name of the saga step that saves the order, by which other steps refer to its result.
pub const ORDER: &str = "order";

/// A quantity of one product to deduct from the stock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeGoods {
    /// The product.
    pub product: i64,
    /// The quantity.
    pub count: i64,
}

/// The result of deducting stock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// Unit price in cents.
    pub unit_price: i64,
}

/// One line of an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The product.
    pub product: i64,
    /// The quantity.
    pub count: i64,
    /// The step that deducted the stock. Its result contains the price.
    pub taken_by: String,
}

/// An order to save.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteDown {
    /// The customer's reference for the order.
    pub reference: String,
    /// The customer who placed the order.
    pub user: i64,
    /// The ordered items.
    pub lines: Vec<Line>,
}

/// The result of saving an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenDown {
    /// The order number.
    pub order: i64,
    /// The total in cents.
    pub paid: i64,
}

/// A request to debit the total that the [`ORDER`] step returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeMoney {
    /// The customer to charge.
    pub user: i64,
}

/// A parcel for an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackParcel {
    /// The customer's reference for the order.
    pub reference: String,
    /// The number of items in the parcel.
    pub pieces: i64,
}

/// A progress report that lets the demo pause an order after a saga step, like
/// [`Step`](crate::v1::Step).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// The customer's reference for the order.
    pub reference: String,
    /// The name of the completed step.
    pub name: String,
    /// The number of steps completed so far.
    pub number: u32,
}
