//! Polls for a condition instead of sleeping for a fixed time.

use std::{fmt::Display, time::Duration};

use anyhow::{Result, anyhow};

use crate::clock;

/// How often a condition is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An error that ends the polling immediately, because the condition can no longer come true.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct PermanentError(pub(crate) String);

/// Polls until `check` succeeds. Each error from `check` says what is still missing, and the
/// timeout error includes the last one.
pub(crate) async fn until<T>(
    what: impl Display,
    limit: Duration,
    mut check: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let end = clock::now() + limit;
    let mut missing = anyhow!("no response");
    loop {
        // A check may hang, for example if a process is suspended.
        let left = end.saturating_duration_since(clock::now());
        match tokio::time::timeout(left, check()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) if error.is::<PermanentError>() => return Err(error),
            Ok(Err(error)) => missing = error,
            Err(_) => {}
        }
        if clock::now() >= end {
            return Err(anyhow!(
                "timed out after {} s waiting until {what}: {missing:#}",
                limit.as_secs()
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timeout_error_includes_last_failure() {
        let error = until("it rains", Duration::from_millis(30), async || {
            Err::<(), _>(anyhow!("no clouds"))
        })
        .await
        .unwrap_err();
        assert_eq!(
            error.to_string(),
            "timed out after 0 s waiting until it rains: no clouds"
        );
    }

    #[tokio::test]
    async fn hanging_check_times_out() {
        let error = until("it ends", Duration::from_millis(30), async || {
            std::future::pending::<Result<()>>().await
        })
        .await
        .unwrap_err();
        assert!(error.to_string().ends_with("no response"), "{error}");
    }

    #[tokio::test]
    async fn permanent_error_ends_polling_immediately() {
        let mut checks = 0;
        let error = until("never", Duration::from_secs(3600), async || {
            checks += 1;
            Err::<(), _>(PermanentError("it is dead".into()).into())
        })
        .await
        .unwrap_err();
        assert_eq!((checks, error.to_string().as_str()), (1, "it is dead"));
    }
}
