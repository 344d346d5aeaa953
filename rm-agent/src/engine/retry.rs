//! Repeats an async block after a conflict in one of its local transactions.

use accede_link::context::{self, attempt};

use crate::{engine::transaction::retry::Retry, limits};

/// Runs `work`, and again whenever it fails after a conflict with another transaction.
///
/// `work` begins and ends one local transaction, through sqlx or SeaORM, and includes the reads that
/// its writes depend on. It may return any error type, because the pool reports the conflict.
///
/// ```no_run
/// # async fn example(pool: accede_rm_agent::AtPool) -> Result<(), sqlx::Error> {
/// accede_rm_agent::retry(|| async {
///     let mut tx = pool.begin().await?;
///     sqlx::query("UPDATE stock SET count = count - 1 WHERE product = 7")
///         .execute(&mut *tx)
///         .await?;
///     tx.commit().await
/// })
/// .await
/// # }
/// ```
///
/// An attempt is not repeated if it has committed a write, or has called an action or a service that
/// may have written, because those would take effect twice.
///
/// # Errors
/// The last error of `work`. It gives up at the global transaction's deadline, or else after
/// [`LOCK_WAIT`](limits::LOCK_WAIT).
pub async fn retry<T, E, F>(mut work: impl FnMut() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let remaining = context::current().and_then(|context| context.remaining());
    let mut retry = Retry::new(remaining.unwrap_or(limits::LOCK_WAIT));
    loop {
        // The block drops the result before the pause, so that `T` and `E` need not be `Send`.
        {
            let (result, attempt) = attempt::run(Box::pin(work())).await;
            let Some(conflict) = attempt.conflict.filter(|_| result.is_err()) else {
                return result;
            };
            retry.note_holder(conflict.holder);
            if attempt.has_effect || (conflict.needs_read && !attempt.has_read) {
                tracing::warn!(
                    xid = context::current_xid().map(tracing::field::display),
                    "`retry` cannot repeat its block; let that block have one local transaction \
                     and the reads for it, and no calls"
                );
                return result;
            }
            if !retry.has_attempts() {
                return result;
            }
        }
        retry.pause(None).await;
    }
}
