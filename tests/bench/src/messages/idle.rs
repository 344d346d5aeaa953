//! Measures the cost of an idle relay.

use std::path::Path;

use tokio::time::sleep;

use super::{Figures, Options, Workload, fixture::Fixture};
use crate::{child::cpu_time, report::rounded};

/// Measures the CPU usage of an idle agent and its database sessions.
///
/// # Errors
/// Fails if a server does not start, or if the system is not Linux.
pub(super) async fn row(options: &Options, accede: &Path) -> anyhow::Result<Figures> {
    let fixture = Fixture::start(accede).await?;
    fixture.release().await?;
    // Wait until the relay has backed off to its idle polling interval.
    sleep(options.time()).await;
    let sql = "SELECT pid::text FROM pg_stat_activity WHERE backend_type = 'client backend'";
    let mut processes: Vec<String> = sqlx::query_scalar(sql).fetch_all(&fixture.plain).await?;
    processes.push("self".to_owned());
    let (before, time) = (cpu_time(&processes)?, options.time() * options.rounds);
    sleep(time).await;
    let used = cpu_time(&processes)?.saturating_sub(before);
    fixture.stop().await?;
    Ok(Figures {
        cpu_percent: Some(rounded(100.0 * used.div_duration_f64(time))),
        ..Figures::new(Workload::Idle, 0, 0.0)
    })
}
