//! Measures the proxy's memory with many open transactions, and with long statements.

use std::time::Duration;

use accede_proto::v1::Decision;
use accede_proxy_wire::limits::MAX_STATEMENT_BYTES;
use accede_test_servers::postgres::Postgres;
use anyhow::{Context as _, Result};

use super::service::{Database, Service};

const TRANSACTIONS: usize = 1_000;
const MOST_MEGABYTES: u64 = 100;

/// Each client has a session of its own beside the held one.
const SETTINGS: &str = "-c max_connections=2100 -c max_prepared_transactions=10";

/// `field` is `VmRSS:` for the present size, or `VmHWM:` for the peak.
fn megabytes(pid: u32, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kibibytes = line.and_then(|line| line.split_whitespace().next());
    Ok(kibibytes.context("no such field")?.parse::<u64>()? * 1_024 / 1_000_000)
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
    let idle = megabytes(s.proxy.process.pid(), "VmRSS:")?;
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
    let busy = megabytes(s.proxy.process.pid(), "VmRSS:")?;
    println!("{idle} MB idle, {busy} MB with {TRANSACTIONS} open transactions and their clients");
    for (xid, _) in open {
        assert_eq!(s.f.decide(xid, true).await?.decision(), Decision::Commit);
    }
    // Most of an idle proxy's memory is the code of this unoptimized build.
    assert!(busy - idle <= MOST_MEGABYTES, "{busy} MB");
    Ok(())
}

#[tokio::test]
#[ignore = "an unoptimized proxy reads long texts slowly; ./dev test --slow runs it"]
async fn long_text_takes_a_few_times_its_size() -> Result<()> {
    const MEGABYTES: usize = 3;
    // The server stops at the syntax error, but the proxy reads all of the text.
    for repeated in ["(1, NULL), ", "; DELETE FROM t"] {
        let s = Service::new(&[]).await?;
        let mut client = s.proxy.marked_app().await?;
        let before = megabytes(s.proxy.process.pid(), "VmHWM:")?;
        let text = repeated.repeat(MEGABYTES * 1_000_000 / repeated.len());
        let answer = client.run(&format!("INSERT {text}")).await?;
        assert_eq!(answer, "error 42601, idle");
        let grown = megabytes(s.proxy.process.pid(), "VmHWM:")? - before;
        // The constant is for the tokens that are kept, and for code that had not run before.
        assert!(grown <= 20 + 6 * MEGABYTES as u64, "{repeated}: {grown} MB");
    }
    Ok(())
}

#[tokio::test]
async fn text_above_the_limit_is_refused_by_its_header_and_not_kept() -> Result<()> {
    let s = Service::new(&[]).await?;
    let mut client = s.proxy.app_in(s.f.begin().await?).await?;
    let before = megabytes(s.proxy.process.pid(), "VmHWM:")?;
    let length = MAX_STATEMENT_BYTES + 1;
    client.raw(b"Q");
    client.raw(&u32::try_from(length + 4)?.to_be_bytes());
    assert_eq!(client.answer().await?, "error 54000, idle");
    client.raw(&vec![b' '; length]);
    assert_eq!(client.value("SELECT 1").await?, "1");
    let grown = megabytes(s.proxy.process.pid(), "VmHWM:")?.saturating_sub(before);
    assert!(grown < 32, "{grown} MB");
    Ok(())
}
