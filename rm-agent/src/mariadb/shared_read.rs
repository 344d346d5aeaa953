//! Lets concurrent callers share one query, if it has started late enough for all of them.

use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use crate::{clock, engine::tables::own_tables::answered};

/// The latest result of a query, and when that query started.
#[derive(Debug)]
pub(super) struct SharedRead<T>(Mutex<Option<(Instant, T)>>);

impl<T> Default for SharedRead<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Clone> SharedRead<T> {
    /// The latest result, unless it is older than `age` or a query is running.
    pub(super) fn recent(&self, age: Duration) -> Option<T> {
        let latest = self.0.try_lock().ok()?;
        let (started, result) = latest.as_ref()?;
        (clock::now() < *started + age).then(|| result.clone())
    }

    /// The result of a query that started after `since`. If there is none, runs `read` with the
    /// previous result.
    pub(super) async fn after<F: Future<Output = Result<T, sqlx::Error>>>(
        &self,
        since: Instant,
        read: impl FnOnce(Option<T>) -> F,
    ) -> Result<T, sqlx::Error> {
        answered(async {
            let mut latest = self.0.lock().await;
            let previous = match latest.clone() {
                Some((started, result)) if started > since => return Ok(result),
                older => older.map(|(_, result)| result),
            };
            let started = clock::now();
            let result = read(previous).await?;
            *latest = Some((started, result.clone()));
            Ok(result)
        })
        .await
    }
}
