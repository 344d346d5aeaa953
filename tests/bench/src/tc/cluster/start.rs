//! How long an instance takes to start on a store with many open transactions.

use anyhow::ensure;

use super::{Bench, Log, rounded_median};
use crate::{clock, coordinator::Coordinator, tc::console};

impl Bench<'_> {
    pub(super) async fn start_time(&mut self) -> anyhow::Result<()> {
        let (few, many) = (self.options.open, 10 * self.options.open);
        let (short, long) = (self.times_with(few).await?, self.times_with(many).await?);
        for (at, role) in ["a standby", "the leader"].into_iter().enumerate() {
            for (what, value) in [
                (format!("s with {few} open"), short[at]),
                (format!("s with {many} open"), long[at]),
                (
                    format!("ratio of {many} open to {few}"),
                    long[at] / short[at],
                ),
            ] {
                self.note(format!("start as {role}: {what}"), Log::Store, [value]);
            }
        }
        Ok(())
    }

    /// Returns the median seconds for a standby, and for a leader.
    async fn times_with(&self, open: u32) -> anyhow::Result<[f64; 2]> {
        let (url, mut first) = self.start_instances(1, "TERM").await?;
        let mut leader = first.remove(0);
        // Dropping the transactions would request a rollback for each.
        std::mem::forget(console::open(&leader.address, open).await?);
        leader
            .wait_until(async || has_all(&leader, open).await)
            .await?;
        let start = async || {
            let began = clock::now();
            let instance = Coordinator::spawn_instance(self.accede, "TERM", &url)?;
            instance
                .wait_until(async || has_all(&instance, open).await)
                .await?;
            anyhow::Ok(((clock::now() - began).as_secs_f64(), instance))
        };
        let (mut standbys, mut leaders) = (Vec::new(), Vec::new());
        for _ in 0..self.options.rounds {
            let (seconds, standby) = start().await?;
            standbys.push(seconds);
            standby.stop().await?;
        }
        for _ in 0..self.options.rounds {
            leader.stop().await?;
            let seconds;
            (seconds, leader) = start().await?;
            leaders.push(seconds);
        }
        leader.stop().await?;
        Ok([standbys, leaders].map(rounded_median))
    }
}

/// Fails unless the instance is ready and has this many open transactions.
async fn has_all(instance: &Coordinator, open: u32) -> anyhow::Result<()> {
    instance.check_ready().await?;
    let found = instance.local_status().await?.transactions.remove("active");
    ensure!(
        found == Some(open.into()),
        "it has {found:?} open transactions instead of {open}"
    );
    Ok(())
}
