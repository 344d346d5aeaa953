//! Retries local transactions after transient refusals.

use std::time::{Duration, Instant};

use accede_link::context::{self, attempt, current_xid};
use accede_proto::Xid;
use futures_util::future::BoxFuture;

use crate::{clock, error::Error, limits};

/// A local transaction that can be run again.
pub(crate) trait Retryable: Send {
    /// Whether the transaction's last failure was transient.
    fn failed_retryably(&self) -> bool;
    /// The transaction whose row lock caused that failure, if there is one.
    fn holder(&self) -> Option<Xid> {
        None
    }
    /// Commits the transaction.
    fn commit(self) -> impl Future<Output = Result<(), sqlx::Error>> + Send;
    /// Rolls back the transaction.
    fn rollback(self) -> impl Future<Output = Result<(), sqlx::Error>> + Send;
}

/// Runs `work` in a transaction and commits it. Retries after transient failures until it has made
/// [`limits::LOCAL_ATTEMPTS`] attempts and the lock wait timeout `lock_wait` has passed. In a
/// global transaction, both start again with each new holder of a row lock.
///
/// # Errors
/// The last error of `work` or of the commit.
pub(crate) async fn repeat<X, B, S: ?Sized, T, E, F>(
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
                retry.note_holder(transaction.holder());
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

/// The transaction whose row lock or rollback has caused an error.
pub(super) fn holder_in(error: &sqlx::Error) -> Option<Xid> {
    match Error::from_sqlx(error)? {
        Error::Refused(refused) => refused.holder,
        Error::StaleRead { undone, .. } => Some(*undone),
        _ => None,
    }
}

/// Whether the error stays unless a read from before the local transaction is repeated, which only
/// the application can do.
pub(super) fn stays_stale(error: &sqlx::Error) -> bool {
    matches!(
        Error::from_sqlx(error),
        Some(Error::StaleRead {
            is_read_again: false,
            ..
        })
    )
}

/// Counts the attempts of one local transaction.
#[derive(Debug)]
pub(crate) struct Retry {
    attempt: u32,
    pause: Duration,
    until: Instant,
    lock_wait: Duration,
    holder: Option<Xid>,
}

impl Retry {
    pub(crate) fn new(lock_wait: Duration) -> Self {
        Self {
            until: clock::now() + lock_wait,
            attempt: 1,
            pause: limits::LOCAL_BACKOFF,
            lock_wait,
            holder: None,
        }
    }

    /// Starts counting again if the row has passed to another transaction, so that a queue which
    /// moves uses up no attempts. That needs a global transaction, whose deadline ends the attempts.
    pub(crate) fn note_holder(&mut self, holder: Option<Xid>) {
        let Some(holder) = holder.filter(|_| current_xid().is_some()) else {
            return;
        };
        if self
            .holder
            .replace(holder)
            .is_some_and(|last| last != holder)
        {
            (self.attempt, self.until) = (1, clock::now() + self.lock_wait);
        }
    }

    /// Whether to retry after this error.
    pub(crate) fn may_retry(&mut self, error: &sqlx::Error) -> bool {
        self.note_holder(holder_in(error));
        self.has_attempts() && crate::error::is_retryable(error) && !stays_stale(error)
    }

    /// Whether another attempt is allowed. Attempts continue until the timeout, because a
    /// transaction may be refused many times just so that other transactions get a row or a
    /// connection first.
    pub(crate) fn has_attempts(&self) -> bool {
        self.attempt < limits::LOCAL_ATTEMPTS || clock::now() < self.until
    }

    /// Waits before the next attempt, with exponential backoff and jitter, and at least for the
    /// delay that the coordinator's refusal suggests, up to the backoff's cap.
    pub(crate) async fn pause(&mut self, error: Option<&sqlx::Error>) {
        self.attempt += 1;
        attempt::note(|attempt| attempt.conflict = None);
        if let Some(context) = context::current() {
            context.note_conflict(None);
            context.note_progress();
        }
        let hint = match error.and_then(Error::from_sqlx) {
            Some(Error::Refused(refused)) => refused.retry_after.unwrap_or_default(),
            _ => Duration::ZERO,
        };
        let jittered = self.pause.mul_f64(rand::random_range(0.5..1.0));
        self.pause = (self.pause * 2).min(limits::LOCAL_BACKOFF_CAP);
        tokio::time::sleep(jittered.max(hint.min(limits::LOCAL_BACKOFF_CAP))).await;
    }
}

#[cfg(test)]
mod tests {
    use accede_link::context::sync_scope;

    use super::*;

    #[test]
    fn attempts_start_again_only_with_a_new_holder_in_a_global_transaction() {
        let [own, first, second] = [1, 2, 3].map(Xid::from_u64);
        let mut retry = Retry::new(Duration::ZERO);
        retry.attempt = limits::LOCAL_ATTEMPTS;
        for (own, holder) in [(own, first), (own, None), (own, first), (None, second)] {
            sync_scope(own.map(Into::into), || retry.note_holder(holder));
            assert!(!retry.has_attempts());
        }
        sync_scope(own.map(Into::into), || retry.note_holder(second));
        assert!(retry.has_attempts());
    }
}
