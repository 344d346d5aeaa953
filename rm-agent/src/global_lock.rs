//! Local transactions that respect the row locks of global transactions without joining one.

use std::{future::Future, time::Duration};

tokio::task_local! {
    /// The lock timeout of the scope's local transactions, or `None` for the pool's.
    static SCOPE: Option<Duration>;
}

/// Runs `work` so that its local transactions respect the row locks of global transactions.
///
/// Before such a local transaction commits, and before it sees the rows of a `SELECT … FOR UPDATE`,
/// the coordinator confirms that no global transaction can still undo those rows. It waits for that
/// up to the pool's lock timeout.
///
/// Use this in code outside any global transaction. The code does not join one: no branch is
/// registered, no undo record is written, and its commits are final. Inside a global transaction
/// the scope has no effect, because branches lock their rows anyway.
///
/// If the blocking transaction rolls back, it needs the rows, so the local transaction immediately
/// gets a transient refusal. [`AtPool::run`](crate::AtPool::run) retries it, and so does a single
/// statement run on the pool.
///
/// Statements are analyzed like those of a branch, and a statement whose writes cannot be tracked
/// is refused. The scope propagates across `.await`, but not across `tokio::spawn`. As everywhere
/// else, plain reads can see changes that may still be undone.
///
/// ```no_run
/// # async fn example(pool: accede_rm_agent::postgres::AtPool) -> Result<(), sqlx::Error> {
/// use accede_rm_agent::global_lock;
///
/// // The customer sees a count that no rollback can undo.
/// let left: i64 = global_lock(
///     sqlx::query_scalar("SELECT count FROM stock WHERE product = 7 FOR UPDATE").fetch_one(&pool),
/// )
/// .await?;
/// # let _ = left;
/// # Ok(())
/// # }
/// ```
pub async fn global_lock<F: Future>(work: F) -> F::Output {
    SCOPE.scope(None, work).await
}

/// Like [`global_lock`], with a shorter lock timeout. `limit` counts from the start of each local
/// transaction, and covers both the database's locks and the coordinator's.
pub async fn global_lock_within<F: Future>(limit: Duration, work: F) -> F::Output {
    SCOPE.scope(Some(limit), work).await
}

/// Returns the lock timeout of the task's `global_lock` scope, or `None` outside such a scope.
pub(crate) fn limit() -> Option<Option<Duration>> {
    SCOPE.try_with(|limit| *limit).ok()
}
