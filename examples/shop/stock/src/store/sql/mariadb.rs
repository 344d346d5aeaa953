//! The stock service's SQL for MariaDB and MySQL.

use sqlx::MySqlExecutor;

use crate::store::Outcome;

/// Deducts this quantity. The same SQL serves every transaction mode.
pub(in crate::store) async fn take<T>(tx: &mut T, product: i64, count: i64) -> sqlx::Result<Outcome>
where
    for<'t> &'t mut T: MySqlExecutor<'t>,
{
    let updated =
        sqlx::query("UPDATE stock SET count = count - ? WHERE product = ? AND count >= ?")
            .bind(count)
            .bind(product)
            .bind(count)
            .execute(&mut *tx)
            .await?;
    let row: Option<(i64, i64)> =
        sqlx::query_as("SELECT unit_price, count FROM stock WHERE product = ?")
            .bind(product)
            .fetch_optional(&mut *tx)
            .await?;
    Ok(match row {
        None => Outcome::UnknownProduct,
        Some(_) if updated.rows_affected() == 0 => Outcome::SoldOut,
        Some((unit_price, left)) => Outcome::Taken { unit_price, left },
    })
}

/// Marks deducted stock as reserved until the decision. Parameters: count, product.
pub(in crate::store) const FREEZE: &str = "UPDATE stock SET frozen = frozen + ? WHERE product = ?";
/// Confirms a reservation after a commit. Parameters: count, product.
pub(in crate::store) const SETTLE: &str = "UPDATE stock SET frozen = frozen - ? WHERE product = ?";
/// Returns reserved items to the stock. Parameters: count, count, product.
pub(in crate::store) const RELEASE: &str =
    "UPDATE stock SET count = count + ?, frozen = frozen - ? WHERE product = ?";
/// Restocks a committed deduction. Parameters: count, product.
pub(in crate::store) const GIVE_BACK: &str = "UPDATE stock SET count = count + ? WHERE product = ?";
/// Reads whether mixed mode reserves a product with 3PC. Parameter: product.
pub(in crate::store) const IS_PROMISED: &str = "SELECT promised FROM stock WHERE product = ?";
