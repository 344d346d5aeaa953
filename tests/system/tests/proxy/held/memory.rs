//! Measures the proxy's memory with many open transactions.

use std::time::Duration;

use accede_proto::v1::Decision;
use accede_test_servers::postgres::Postgres;
use anyhow::{Context as _, Result};

use super::service::{Database, Service};

const TRANSACTIONS: usize = 1_000;
const MOST_MEGABYTES: u64 = 100;

/// Each client has a session of its own beside the held one.
const SETTINGS: &str = "-c max_connections=2100 -c max_prepared_transactions=10";

fn resident_megabytes(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kibibytes = line.and_then(|line| line.split_whitespace().next());
    Ok(kibibytes.context("no VmRSS")?.parse::<u64>()? * 1_024 / 1_000_000)
}

#[tokio::test]
#[ignore = "needs 2,000 database sessions; ./dev test --slow runs it"]
async fn thousand_open_transactions_fit_into_100_megabytes() -> Result<()> {
    let server = Postgres::start_with(SETTINGS);
    let limit = TRANSACTIONS.to_string();
    let flags = [
        "--max-held-sessions",
        &limit,
        "--max-connections",
        &limit,
        "--max-hold",
        "10m",
    ];
    let s = Service::on(Database::on(&server, "service").await?, &flags).await?;
    let idle = resident_megabytes(s.proxy.process.pid())?;
    let mut open = Vec::new();
    for id in 0..TRANSACTIONS {
        let xid = s.f.begin_for(Duration::from_secs(600)).await?;
        let mut client = s.proxy.app_in(xid).await?;
        client
            .ok(&["BEGIN", &format!("SELECT put({id})"), "COMMIT"])
            .await?;
        open.push((xid, client));
    }
    s.proxy
        .until_metric(&format!("held_sessions {TRANSACTIONS}"))
        .await?;
    let busy = resident_megabytes(s.proxy.process.pid())?;
    println!("{idle} MB idle, {busy} MB with {TRANSACTIONS} open transactions and their clients");
    for (xid, _) in open {
        assert_eq!(s.f.decide(xid, true).await?.decision(), Decision::Commit);
    }
    // Most of an idle proxy's memory is the code of this unoptimized build.
    assert!(busy - idle <= MOST_MEGABYTES, "{busy} MB");
    Ok(())
}
