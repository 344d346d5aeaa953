//! A load generator whose tasks each run one operation in a loop.

use std::time::Duration;

use tokio::task::JoinSet;

use crate::clock;

/// Runs `work` in a loop in each of `tasks` tasks for `time`, and returns the completions per
/// second.
///
/// # Errors
/// The first error of `work`.
pub(crate) async fn per_second<F>(
    tasks: u32,
    time: Duration,
    work: impl Fn() -> F + Clone + Send + 'static,
) -> anyhow::Result<f64>
where
    F: Future<Output = anyhow::Result<()>> + Send,
{
    let start = clock::now();
    let mut running = JoinSet::new();
    for _ in 0..tasks {
        let work = work.clone();
        running.spawn(async move {
            let mut count = 0_u64;
            while clock::now() - start < time {
                work().await?;
                count += 1;
            }
            anyhow::Ok(count)
        });
    }
    let mut count = 0;
    while let Some(ended) = running.join_next().await {
        count += ended??;
    }
    Ok(count as f64 / (clock::now() - start).as_secs_f64())
}
