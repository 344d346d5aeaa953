//! Retries local transactions after transient refusals.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;

use crate::{clock, error::Error, limits};

/// A local transaction that can be run again.
pub(in crate::store) trait Retryable: Send {
    /// Whether the transaction's last failure was transient.
    fn failed_retryably(&self) -> bool;
    /// Commits the transaction.
    fn commit(self) -> impl Future<Output = Result<(), sqlx::Error>> + Send;
    /// Rolls back the transaction.
    fn rollback(self) -> impl Future<Output = Result<(), sqlx::Error>> + Send;
}

/// Runs `work` in a transaction and commits it. Retries after transient failures until it has made
/// [`limits::LOCAL_ATTEMPTS`] attempts and the lock wait timeout `lock_wait` has passed.
///
/// # Errors
/// The last error of `work` or of the commit.
pub(in crate::store) async fn repeat<X, B, S: ?Sized, T, E, F>(
    lock_wait: Duration,
    begin: impl Fn() -> B,
    with: &S,
    mut work: F,
) -> Result<T, E>
where
    X: Retryable,
    B: Future<Output = Result<X, sqlx::Error>>,
    F: for<'t> FnMut(&'t mut X, &'t S) -> BoxFuture<'t, Result<T, E>>,
    E: From<sqlx::Error>,
{
    let mut retry = Retry::new(lock_wait);
    loop {
        let mut transaction = begin().await.map_err(E::from)?;
        match work(&mut transaction, with).await {
            Ok(value) => match transaction.commit().await {
                Ok(()) => return Ok(value),
                Err(error) if retry.may_retry(&error) => retry.pause(Some(&error)).await,
                Err(error) => return Err(error.into()),
            },
            Err(error) => {
                let again = retry.has_attempts() && transaction.failed_retryably();
                // The connection is closed if this fails, which rolls back as well.
                let _ = transaction.rollback().await;
                if !again {
                    return Err(error);
                }
                retry.pause(None).await;
            }
        }
    }
}

/// Counts the attempts of one local transaction.
#[derive(Debug)]
pub(in crate::store) struct Retry {
    attempt: u32,
    pause: Duration,
    until: Instant,
}

impl Retry {
    pub(in crate::store) fn new(lock_wait: Duration) -> Self {
        Self {
            until: clock::now() + lock_wait,
            attempt: 1,
            pause: limits::LOCAL_BACKOFF,
        }
    }

    /// Whether to retry after this error.
    pub(in crate::store) fn may_retry(&self, error: &sqlx::Error) -> bool {
        // A retry does not repeat reads made before the local transaction; only the application
        // can.
        let stays_stale = matches!(
            Error::from_sqlx(error),
            Some(Error::StaleRead {
                is_read_again: false,
                ..
            })
        );
        self.has_attempts() && crate::is_retryable(error) && !stays_stale
    }

    /// Whether another attempt is allowed. Attempts continue until the timeout, because a
    /// transaction may be refused many times just so that other transactions get a row or a
    /// connection first.
    pub(in crate::store) fn has_attempts(&self) -> bool {
        self.attempt < limits::LOCAL_ATTEMPTS || clock::now() < self.until
    }

    /// Waits before the next attempt, with exponential backoff and jitter, and at least for the
    /// delay that the coordinator's refusal suggests, up to the backoff's cap.
    pub(in crate::store) async fn pause(&mut self, error: Option<&sqlx::Error>) {
        self.attempt += 1;
        let hint = match error.and_then(Error::from_sqlx) {
            Some(Error::Refused(refused)) => refused.retry_after.unwrap_or_default(),
            _ => Duration::ZERO,
        };
        let jittered = self.pause.mul_f64(rand::random_range(0.5..1.0));
        self.pause = (self.pause * 2).min(limits::LOCAL_BACKOFF_CAP);
        tokio::time::sleep(jittered.max(hint.min(limits::LOCAL_BACKOFF_CAP))).await;
    }
}
