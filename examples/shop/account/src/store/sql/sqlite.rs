//! The account service's SQL for SQLite.

use sqlx::SqliteExecutor;

use crate::store::Outcome;

/// Debits this amount. The same SQL serves every transaction mode.
pub(in crate::store) async fn take<T>(tx: &mut T, user: i64, cents: i64) -> sqlx::Result<Outcome>
where
    for<'t> &'t mut T: SqliteExecutor<'t>,
{
    let left: Option<i64> = sqlx::query_scalar(
        "UPDATE accounts SET balance = balance - ?1 \
         WHERE user_id = ?2 AND balance >= ?1 RETURNING balance",
    )
    .bind(cents)
    .bind(user)
    .fetch_optional(&mut *tx)
    .await?;
    if let Some(left) = left {
        return Ok(Outcome::Taken { left });
    }
    let balance: Option<i64> =
        sqlx::query_scalar("SELECT balance FROM accounts WHERE user_id = ?1")
            .bind(user)
            .fetch_optional(&mut *tx)
            .await?;
    Ok(match balance {
        Some(balance) => Outcome::NotEnough { balance },
        None => Outcome::UnknownUser,
    })
}

/// Marks debited money as reserved until the decision. Parameters: cents, user.
pub(in crate::store) const FREEZE: &str =
    "UPDATE accounts SET frozen = frozen + ?1 WHERE user_id = ?2";
/// Confirms a reservation after a commit. Parameters: cents, user.
pub(in crate::store) const SETTLE: &str =
    "UPDATE accounts SET frozen = frozen - ?1 WHERE user_id = ?2";
/// Returns reserved money to the balance. Parameters: cents, cents, user.
pub(in crate::store) const RELEASE: &str =
    "UPDATE accounts SET balance = balance + ?1, frozen = frozen - ?2 WHERE user_id = ?3";
/// Refunds a committed debit. Parameters: cents, user.
pub(in crate::store) const GIVE_BACK: &str =
    "UPDATE accounts SET balance = balance + ?1 WHERE user_id = ?2";
