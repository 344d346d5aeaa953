//! Tests a coordinator whose clock shows, or once showed, a year beyond the range of XIDs.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
};

use accede_core::{EndLease, LeaseWorker, ProcessId, Timestamp, WallTime, WorkerId, codec};
use accede_log::{Leadership, Log, LogConfig, StateMachine};
use accede_proto::{
    Xid,
    v1::{
        BeginRequest, GetStatusRequest, operator_client::OperatorClient,
        transactions_client::TransactionsClient,
    },
};
use accede_tests::{
    daemon::{Daemon, binary, free_port},
    eventually,
};
use accede_tm_client::{Options, TransactionClient};
use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::faketime;
use crate::world::SOON;

const FAR_AHEAD: &str = "+27000d";
const DAY_MS: u64 = 86_400_000;

/// Begins a transaction in a session and by a unary call. Returns the latest time in an XID or id.
async fn use_ids(daemon: &Daemon) -> Result<u64> {
    let client = TransactionClient::connect(daemon.url()).await?;
    let transaction = client.begin(Options::new("in a session")).await?;
    let xid = transaction.xid().as_u64();
    transaction.commit().await?;
    let id = client.ids().await?.next()?;
    client.shutdown().await;
    let begin = BeginRequest {
        name: "unary".to_owned(),
        timeout_ms: 1_000,
        parent: 0,
        require_proof: false,
    };
    let unary = TransactionsClient::connect(daemon.url())
        .await?
        .begin(begin)
        .await?;
    let latest = xid.max(id).max(unary.get_ref().xid);
    Ok(Xid::from_u64(latest).unwrap().parts().time_ms)
}

async fn start(folder: &Path) -> Result<Daemon> {
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
    let mut command = Command::new(binary());
    command
        .args([
            "serve",
            "--segment-bytes",
            "8MiB",
            "--listen",
            &addr.to_string(),
            "--data-dir",
        ])
        .arg(folder.join("data"))
        .env("LD_PRELOAD", faketime()?)
        .env("FAKETIME_TIMESTAMP_FILE", folder.join("clock"))
        .env("FAKETIME_NO_CACHE", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    Daemon::run(command, addr, folder.join("log"))?
        .serving(SOON)
        .await
}

fn set_clock(folder: &Path, offset: &str) -> Result<()> {
    fs::write(folder.join("next"), offset)?;
    Ok(fs::rename(folder.join("next"), folder.join("clock"))?)
}

/// Stops the daemon with SIGTERM, because libfaketime leaves files behind when its process is
/// killed.
async fn stop(mut daemon: Daemon) -> Result<()> {
    daemon.signal(Signal::TERM)?;
    daemon.ended(SOON).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_in_2100_does_not_break_id_generation() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let folder = folder.path();
    set_clock(folder, "+0d")?;
    let daemon = start(folder).await?;
    let today = use_ids(&daemon).await?;
    set_clock(folder, FAR_AHEAD)?;
    ensure!(use_ids(&daemon).await? < today + DAY_MS);
    ensure!(daemon.output().matches("beyond the year 2060").count() == 1);
    stop(daemon).await?;

    // This daemon starts with the wrong clock, so it has never seen the right time.
    let daemon = start(folder).await?;
    use_ids(&daemon).await?;
    set_clock(folder, "+0d")?;
    use_ids(&daemon).await?;
    stop(daemon).await
}

struct NoopStateMachine;

impl StateMachine for NoopStateMachine {
    type Response = ();

    fn apply(&mut self, _: u64, _: &[u8]) {}

    fn snapshot(&self) -> Vec<u8> {
        unreachable!("the log is too short for a snapshot")
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

/// Writes a log as an earlier version would have: the worker ids 1 and 2 were leased in 2100, and 2
/// is still leased.
async fn write_log_from_2100(data_dir: &Path) -> Result<()> {
    let lease = |process| {
        accede_core::Command::LeaseWorker(LeaseWorker {
            process: ProcessId(process),
            name: "shop".to_owned(),
            worker: None,
        })
    };
    let end = |process, worker| {
        accede_core::Command::EndLease(EndLease {
            process: ProcessId(process),
            worker: WorkerId(worker),
        })
    };
    let mut config = LogConfig::new(data_dir);
    config.segment_bytes = 8 << 20;
    let log = Log::open(config, NoopStateMachine).await?;
    log.leadership()
        .wait_for(|now| matches!(now, Leadership::Leader { .. }))
        .await?;
    for (days, commands) in [
        (1, vec![lease(10)]),
        (27_500, vec![lease(11), lease(12), end(10, 0), end(11, 1)]),
    ] {
        let wall = WallTime(WallTime::XID_EPOCH.0 + days * DAY_MS);
        let entry = codec::encode_batch(Timestamp(1), wall, &commands);
        log.propose(entry.into()).await?.await?;
    }
    Ok(log.shutdown().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_ids_leased_in_2100_are_not_leased_again() -> Result<()> {
    let (folder, port) = (tempfile::tempdir()?, free_port());
    let data_dir = folder.path().join("data");
    write_log_from_2100(&data_dir).await?;
    for _ in 0..2 {
        let daemon = Daemon::start(&data_dir, port).await?;
        use_ids(&daemon).await?;
        daemon.kill()?;
    }
    let daemon = Daemon::start(&data_dir, port).await?;
    use_ids(&daemon).await?;
    // A worker lease for generating ids outlives its client, so the wait below takes more than one
    // lease period.
    let workers = async || {
        let mut operator = OperatorClient::connect(daemon.url()).await.ok()?;
        Some(
            operator
                .get_status(GetStatusRequest {})
                .await
                .ok()?
                .get_ref()
                .workers,
        )
    };
    // Only the daemon's own lease remains.
    eventually("other leases end", SOON, async || {
        workers().await.filter(|count| *count <= 1)
    })
    .await?;
    ensure!(workers().await == Some(1));
    use_ids(&daemon).await.map(drop)
}
