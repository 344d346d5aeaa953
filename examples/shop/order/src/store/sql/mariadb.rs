//! The order service's SQL for MariaDB and MySQL.

use shop_api::v1::CreateOrderRequest;
use sqlx::MySqlExecutor;

/// Saves an order. The same SQL serves every transaction mode.
pub(in crate::store) async fn save_order<T>(
    tx: &mut T,
    order: &CreateOrderRequest,
) -> sqlx::Result<Option<i64>>
where
    for<'t> &'t mut T: MySqlExecutor<'t>,
{
    let written = sqlx::query("INSERT INTO orders (reference, user_id, paid) VALUES (?, ?, ?)")
        .bind(&order.reference)
        .bind(order.user)
        .bind(order.paid)
        .execute(&mut *tx)
        .await;
    let id = match written {
        // INSERT IGNORE would swallow other errors as well.
        Err(sqlx::Error::Database(error)) if error.is_unique_violation() => return Ok(None),
        written => written?.last_insert_id(),
    };
    for (position, item) in (1_i64..).zip(&order.items) {
        sqlx::query(
            "INSERT INTO order_items (order_id, position, product, count) \
             VALUES (?, ?, ?, ?)",
        )
        .bind(id)
        .bind(position)
        .bind(item.product)
        .bind(item.count)
        .execute(&mut *tx)
        .await?;
    }
    Ok(i64::try_from(id).ok())
}

/// Deletes an order's items. Parameter: order.
pub(in crate::store) const DELETE_ITEMS: &str = "DELETE FROM order_items WHERE order_id = ?";
/// Deletes an order. Parameter: order.
pub(in crate::store) const DELETE_ORDER: &str = "DELETE FROM orders WHERE id = ?";
/// Inserts a parcel. Parameters: reference, pieces.
pub(in crate::store) const PACK: &str = "INSERT INTO parcels (reference, pieces) VALUES (?, ?)";
/// Deletes a parcel. Parameter: reference.
pub(in crate::store) const UNPACK: &str = "DELETE FROM parcels WHERE reference = ?";
/// Records the price paid for an order. Parameters: cents, order.
pub(in crate::store) const PAID: &str = "UPDATE orders SET paid = ? WHERE id = ?";
