//! Kills the daemon repeatedly at random moments under load. Everything that it acknowledged must
//! survive, and every branch must match its transaction's outcome.

use std::time::Duration;

use accede_proto::v1::{GetStatusRequest, operator_client::OperatorClient};
use accede_tests::{
    agent::Agent,
    daemon::{Daemon, free_port},
    eventually,
    load::{Load, lost_decisions, mismatched_branches},
    setting,
};
use rand::RngExt as _;

/// The number of clients that run while the daemon is killed.
const CLIENTS: u64 = 24;
/// The number of acknowledged decisions to check after each kill: about the last second's worth.
const NEWEST: usize = 200;

#[tokio::test(flavor = "multi_thread")]
async fn every_acknowledged_decision_survives_any_number_of_kills() -> anyhow::Result<()> {
    let kills = setting("ACCEDE_TEST_KILLS", 50);
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("data");
    let port = free_port();
    let mut daemon = Daemon::start(&data, port).await?;
    let url = daemon.url();
    let agent = Agent::start(url.clone(), Default::default());
    let load = Load::start(&url, CLIENTS, Default::default())?;
    let acknowledged = || load.acks.lock().expect("not poisoned").len();
    for kill in 0..kills {
        // Every other kill may come while the clients are still reconnecting.
        if kill % 2 == 0 {
            let earlier = acknowledged();
            let has_more = async || (acknowledged() > earlier).then_some(());
            eventually("the load makes progress", Duration::from_secs(60), has_more).await?;
        }
        let uptime = rand::rng().random_range(5..250);
        tokio::time::sleep(Duration::from_millis(uptime)).await;
        let before = load.acks.lock().expect("not poisoned").clone();
        daemon.kill()?;
        daemon = Daemon::start(&data, port).await?;
        // The newest decisions are most at risk. All decisions are checked at the end.
        let newest = &before[before.len().saturating_sub(NEWEST)..];
        let lost = lost_decisions(&url, newest).await?;
        assert!(lost.is_empty(), "after kill {kill}: {lost:#?}");
    }
    let acks = std::sync::Arc::clone(&load.acks);
    load.finish().await;
    let open = eventually("everything ends", Duration::from_secs(60), async || {
        let mut client = OperatorClient::connect(url.clone()).await.ok()?;
        let status = client
            .get_status(GetStatusRequest {})
            .await
            .ok()?
            .into_inner();
        let open = ["active", "committing", "rolling_back", "stuck"];
        let open: u64 = open
            .iter()
            .filter_map(|s| status.transactions.get(*s))
            .sum();
        (open == 0 && status.row_locks == 0).then_some(open)
    });
    open.await?;
    let acks = acks.lock().expect("not poisoned").clone();
    let lost = lost_decisions(&url, &acks).await?;
    assert!(lost.is_empty(), "in the end: {lost:#?}");
    let mismatched = mismatched_branches(&acks, &agent.done);
    assert!(mismatched.is_empty(), "{mismatched:#?}");
    println!("{kills} kills, {} decisions, none lost", acks.len());
    Ok(())
}
