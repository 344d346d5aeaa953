//! The stock service's SQL for SQLite.

use sqlx::SqliteExecutor;

use crate::store::Outcome;

/// Deducts this quantity. The same SQL serves every transaction mode.
pub(in crate::store) async fn take<T>(tx: &mut T, product: i64, count: i64) -> sqlx::Result<Outcome>
where
    for<'t> &'t mut T: SqliteExecutor<'t>,
{
    let row: Option<(i64, i64)> = sqlx::query_as(
        "UPDATE stock SET count = count - ?1 WHERE product = ?2 AND count >= ?1 \
         RETURNING unit_price, count",
    )
    .bind(count)
    .bind(product)
    .fetch_optional(&mut *tx)
    .await?;
    if let Some((unit_price, left)) = row {
        return Ok(Outcome::Taken { unit_price, left });
    }
    let known: Option<i64> = sqlx::query_scalar("SELECT product FROM stock WHERE product = ?1")
        .bind(product)
        .fetch_optional(&mut *tx)
        .await?;
    Ok(match known {
        Some(_) => Outcome::SoldOut,
        None => Outcome::UnknownProduct,
    })
}

/// Marks deducted stock as reserved until the decision. Parameters: count, product.
pub(in crate::store) const FREEZE: &str =
    "UPDATE stock SET frozen = frozen + ?1 WHERE product = ?2";
/// Confirms a reservation after a commit. Parameters: count, product.
pub(in crate::store) const SETTLE: &str =
    "UPDATE stock SET frozen = frozen - ?1 WHERE product = ?2";
/// Returns reserved items to the stock. Parameters: count, count, product.
pub(in crate::store) const RELEASE: &str =
    "UPDATE stock SET count = count + ?1, frozen = frozen - ?2 WHERE product = ?3";
/// Restocks a committed deduction. Parameters: count, product.
pub(in crate::store) const GIVE_BACK: &str =
    "UPDATE stock SET count = count + ?1 WHERE product = ?2";
