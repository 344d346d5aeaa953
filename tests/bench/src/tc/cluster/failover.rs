//! The time without commits after the leader is killed or stopped.

use std::time::Duration;

use accede_log::LogConfig;
use accede_tm_client::TransactionClient;

use super::{Bench, Log};
use crate::{clock, coordinator::Coordinator, report::progress};

impl Bench<'_> {
    pub(super) async fn failover(&mut self) -> anyhow::Result<()> {
        let kills = self.options.kills;
        if kills == 0 {
            return Ok(());
        }
        let election_timeout = LogConfig::new("").election_timeout.as_secs_f64();
        for signal in ["KILL", "TERM"] {
            let (mut raft, mut store) = (Vec::new(), Vec::new());
            for round in 1..=kills {
                progress(format!("SIG{signal} {round} of {kills}"));
                let members = self.start(Log::ThreeNodes, self.accede, signal).await?;
                raft.push(failover_time(members).await?.as_secs_f64());
                let instances = self.start_instances(2, signal).await?;
                store.push(failover_time(instances).await?.as_secs_f64());
            }
            let what = |which| format!("no commit after SIG{signal}: {which}");
            for (log, times) in [(Log::ThreeNodes, raft), (Log::Store, store)] {
                let longest = times.iter().copied().reduce(f64::max);
                self.note(what("median s"), log, times.clone());
                self.note(what("longest s"), log, longest);
                let ratios = times.iter().map(|time| time / election_timeout);
                self.note(what("ratio to election_timeout"), log, ratios);
            }
        }
        Ok(())
    }
}

async fn failover_time(mut members: Vec<Coordinator>) -> anyhow::Result<Duration> {
    let client = TransactionClient::connect(&members[0].address).await?;
    let commit = async || {
        let options = accede_tm_client::Options::new("bench");
        anyhow::Ok(client.begin(options).await?.commit().await?)
    };
    // Wait a random time, so that the signal may arrive at any point between two heartbeats.
    let until = clock::now() + Duration::from_millis(rand::random_range(300..600));
    while clock::now() < until {
        commit().await?;
    }
    let signalled = clock::now();
    members.remove(0).stop().await?;
    commit().await?;
    let time = clock::now() - signalled;
    for member in members {
        member.stop().await?;
    }
    Ok(time)
}
