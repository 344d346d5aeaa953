//! Shared code for the system tests: a real daemon, a fake agent, a load generator that records
//! every acknowledgment, and a check that all of them were honored.

pub mod agent;
pub mod bulk;
pub mod clock;
pub mod daemon;
pub mod load;
pub mod order;
pub mod seata;
pub mod service;

use std::time::Duration;

/// Polls `condition` every few milliseconds until it returns `Some`.
///
/// # Errors
/// If `limit` passes first. The error includes `what`.
pub async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    limit: Duration,
    mut condition: impl FnMut() -> F,
) -> anyhow::Result<T> {
    let waiting = async {
        loop {
            if let Some(found) = condition().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(limit, waiting)
        .await
        .map_err(|_| anyhow::anyhow!("{what}: not within {limit:?}"))
}

/// Reads a number, such as the size or duration of a test, from an environment variable. Returns
/// `default` if the variable is unset.
///
/// # Panics
/// If the value is not a number.
#[must_use]
pub fn setting(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{variable}={text:?} is no number"))
    })
}
