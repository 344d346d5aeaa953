//! Tests power loss on a file system that loses or tears all writes after the last completed
//! fsync before the log is reopened.

use std::{sync::Arc, time::Duration};

use accede_log::sim::{Faults, SimFs};
use accede_server::{Server, ServerConfig};
use accede_tests::{
    agent::Agent,
    eventually,
    load::{Acks, Load, lost_decisions, mismatched_branches},
    setting,
};
use rand::RngExt as _;

const CLIENTS: u64 = 16;

fn config(fs: &SimFs) -> ServerConfig {
    let mut config = ServerConfig::new("/data");
    config.listen.set_port(0);
    // Small limits, so that segments are rotated and recycled, and snapshots taken, between any two
    // power losses.
    config.segment_bytes = accede_server::limits::MIN_SEGMENT_BYTES;
    config.snapshot_entries = 500;
    config.fs = Arc::new(fs.clone());
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn every_acknowledged_decision_survives_power_losses() -> anyhow::Result<()> {
    let lives = setting("ACCEDE_TEST_POWER_LOSSES", 50);
    let seed = setting("ACCEDE_TEST_SEED", rand::rng().random());
    println!("ACCEDE_TEST_SEED={seed}");
    let mut fs = SimFs::new(seed);
    let acks = Acks::default();
    let done = accede_tests::agent::Actions::default();
    let mut checked = 0;
    for life in 0..lives {
        let server = Server::start(config(&fs)).await?;
        let url = format!("http://{}", server.addr());
        let before = acks.lock().expect("not poisoned").clone();
        let lost = lost_decisions(&url, &before[checked..]).await?;
        assert!(lost.is_empty(), "in life {life}, seed {seed}: {lost:#?}");
        checked = before.len();
        let _agent = Agent::start(url.clone(), Arc::clone(&done));
        let load = Load::start(&url, CLIENTS, Arc::clone(&acks))?;
        eventually(
            "the load makes progress",
            Duration::from_secs(30),
            async || (acks.lock().expect("not poisoned").len() > checked).then_some(()),
        )
        .await?;
        tokio::time::sleep(Duration::from_millis(rand::rng().random_range(0..150))).await;
        // From here on nothing reaches the disk, while the coordinator still runs.
        fs.set_faults(Faults {
            power_off_at: Some(fs.operations()),
            ..Faults::default()
        });
        server.failed().await;
        load.abort().await;
        drop(server);
        fs = if life % 2 == 0 {
            fs.crash_losing_all()
        } else {
            fs.crash()
        };
    }
    let server = Server::start(config(&fs)).await?;
    let url = format!("http://{}", server.addr());
    let acks = acks.lock().expect("not poisoned").clone();
    let lost = lost_decisions(&url, &acks).await?;
    assert!(lost.is_empty(), "in the end, seed {seed}: {lost:#?}");
    let mismatched = mismatched_branches(&acks, &done);
    assert!(mismatched.is_empty(), "{mismatched:#?}");
    println!("{lives} power losses, {} decisions, none lost", acks.len());
    server.shutdown().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_stops_acknowledgments_and_is_reported() -> anyhow::Result<()> {
    let fs = SimFs::new(1);
    let server = Server::start(config(&fs)).await?;
    let url = format!("http://{}", server.addr());
    let acks = Acks::default();
    let _agent = Agent::start(url.clone(), Default::default());
    let load = Load::start(&url, CLIENTS, Arc::clone(&acks))?;
    eventually(
        "the load makes progress",
        Duration::from_secs(30),
        async || (!acks.lock().expect("not poisoned").is_empty()).then_some(()),
    )
    .await?;
    fs.set_faults(Faults {
        capacity: Some(0),
        ..Faults::default()
    });
    let failure = tokio::time::timeout(Duration::from_secs(30), server.failed()).await?;
    let text = failure.to_string();
    assert!(text.contains("/data") && text.contains("space"), "{text}");
    load.abort().await;
    drop(server);
    let fs = fs.crash_losing_all();
    let server = Server::start(config(&fs)).await?;
    let acks = acks.lock().expect("not poisoned").clone();
    let lost = lost_decisions(&format!("http://{}", server.addr()), &acks).await?;
    assert!(lost.is_empty(), "{lost:#?}");
    server.shutdown().await?;
    Ok(())
}
