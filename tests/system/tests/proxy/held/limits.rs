//! Tests the limits on held sessions and on their time, and stopping the proxy.

use std::time::Duration;

use accede_proto::{Xid, v1::Status};
use accede_test_servers::postgres::Postgres;
use accede_tests::daemon::Daemon;
use anyhow::{Context as _, Result};
use rustix::process::Signal;

use super::service::{Database, Service};
use crate::{client::Client, fixture::SOON};

const PUT: &str = "INSERT INTO t VALUES (1)";

/// Long enough to log in and write a row on a busy machine.
const SHORT: Duration = Duration::from_secs(6);

impl Service {
    /// Writes a row under an XID. Writing it again waits until the held session has ended.
    async fn lock_row(&self, xid: Xid) -> Result<Client> {
        let mut client = self.proxy.app_in(xid).await?;
        client.ok(&[PUT]).await?;
        Ok(client)
    }
}

#[tokio::test]
async fn xid_beyond_the_session_limit_is_refused_and_plain_traffic_is_not() -> Result<()> {
    let s = Service::new(&["--max-held-sessions", "1", "--lock-wait", "4s"]).await?;
    let (first, second) = (s.f.begin().await?, s.f.begin().await?);
    s.lock_row(first).await?;
    s.proxy.until_metric("held_sessions 1").await?;
    s.proxy.until_metric("held_sessions_limit 1").await?;
    let mut refused = s.proxy.app_in(second).await?;
    assert_eq!(refused.run("SELECT put(2)").await?, "error 53300, idle");
    let told = format!("{} {}", refused.error, refused.hint);
    assert!(told.contains("--max-held-sessions"), "{told}");
    s.proxy.marked_app().await?.ok(&["SELECT put(3)"]).await?;
    s.proxy.app_in(first).await?.ok(&["SELECT put(4)"]).await?;
    assert_eq!(s.f.commit(first).await?, Status::Committed);
    s.proxy.until_metric("held_sessions 0").await
}

#[tokio::test]
async fn xid_that_holds_a_session_elsewhere_gets_the_next_one_first() -> Result<()> {
    let mut s = Service::new(&["--max-held-sessions", "1"]).await?;
    let remote = s.f.held_proxy(&Database::new().await?.url, &[]).await?;
    let [holder, canceled, early, urgent] = [
        s.f.begin().await?,
        s.f.begin().await?,
        s.f.begin().await?,
        s.f.begin().await?,
    ];
    s.lock_row(holder).await?;
    remote.app_in(urgent).await?.ok(&[PUT]).await?;
    let mut waiting = Vec::new();
    for (xid, id) in [(canceled, 3), (early, 2), (urgent, 0)] {
        let mut client = s.proxy.app_in(xid).await?;
        client
            .query(&format!("INSERT INTO t VALUES ({id})"))
            .send()
            .await?;
        waiting.push(client);
        s.proxy
            .until_metric(&format!("held_waiting {}", waiting.len()))
            .await?;
    }
    waiting[0].cancel().await?;
    assert_eq!(waiting[0].answer().await?, "error 57014, idle");
    s.f.roll_back(canceled).await?;
    s.proxy.until_metric("held_waiting 2").await?;
    for (ending, next) in [(holder, 2), (urgent, 1)] {
        assert_eq!(s.f.commit(ending).await?, Status::Committed);
        assert_eq!(waiting[next].answer().await?, "INSERT 0 1, idle");
    }
    assert_eq!(s.f.commit(early).await?, Status::Committed);
    assert_eq!(s.direct.ids().await?, "{0,1,2}");
    s.proxy.until_metric("held_waiting 0").await
}

#[tokio::test]
async fn held_session_ends_at_max_hold_or_at_the_deadline_without_a_coordinator() -> Result<()> {
    let max_hold = async {
        let mut s = Service::new(&["--max-hold", "6s"]).await?;
        let xid = s.f.begin().await?;
        let (mut idle, mut busy) = (s.lock_row(xid).await?, s.proxy.app_in(xid).await?);
        busy.query("SELECT pg_sleep(600)").send().await?;
        s.direct.ok(&[PUT]).await?;
        assert!(busy.answer().await?.starts_with("error"));
        assert_eq!(idle.run("SELECT 1").await?, "error 40000, idle");
        assert_eq!(s.f.ended(xid).await?, Status::RolledBack);
        let reason = s.f.outcome(xid).await?.reason.unwrap_or_default().detail;
        assert!(reason.contains("--max-hold"), "{reason}");
        anyhow::Ok(())
    };
    let dead_coordinator = async {
        let mut s = Service::new(&["--max-hold", "10m"]).await?;
        let mut client = s.lock_row(s.f.begin_for(SHORT).await?).await?;
        s.f.coordinator.take().context("it is running")?.kill()?;
        s.direct.ok(&[PUT]).await?;
        assert_eq!(client.run("SELECT 1").await?, "error 40000, idle");
        s.proxy.marked_app().await?.ok(&["SELECT put(2)"]).await
    };
    tokio::try_join!(max_hold, dead_coordinator)?;
    Ok(())
}

#[tokio::test]
async fn search_waits_for_hidden_rows_during_and_after_a_restart_of_the_coordinator() -> Result<()>
{
    let mut s = Service::new(&[]).await?;
    let (xid, count) = (s.f.begin().await?, "SELECT count(*) FROM t");
    let _writer = s.lock_row(xid).await?;
    let (mut during, mut after) = (s.proxy.marked_app().await?, s.proxy.marked_app().await?);
    let coordinator = s.f.coordinator.take().context("it is running")?;
    let port = coordinator.addr.port();
    coordinator.kill()?;
    assert_eq!(during.value("SELECT count(*) FROM child").await?, "0");
    during.query(count).send().await?;

    s.f.coordinator = Some(Daemon::start(&s.f.home.path().join("data"), port).await?);
    s.f.until_awaited(xid).await?;
    after.query(count).send().await?;
    s.f.until_searches_await(xid, 2).await?;
    assert_eq!(s.f.commit(xid).await?, Status::Committed);
    for client in [&mut during, &mut after] {
        assert_eq!(client.answer().await?, "row 1, SELECT 1, idle");
    }
    Ok(())
}

#[tokio::test]
async fn database_ends_the_held_session_of_a_paused_proxy() -> Result<()> {
    let mut s = Service::new(&["--max-hold", "6s"]).await?;
    let xid = s.f.begin().await?;
    let mut client = s.lock_row(xid).await?;
    s.proxy.signal(Signal::STOP)?;
    s.direct.ok(&[PUT]).await?;
    let commit = tokio::spawn(s.f.decide(xid, true));
    s.proxy.signal(Signal::CONT)?;
    commit.await??;
    assert_eq!(s.f.ended(xid).await?, Status::RolledBack);
    assert_eq!(client.run("SELECT 1").await?, "error 40000, idle");
    Ok(())
}

#[tokio::test]
async fn deadlines_do_not_flood_pg_stat_statements() -> Result<()> {
    let server = Postgres::start_unmanaged(
        "-c max_prepared_transactions=5 -c shared_preload_libraries=pg_stat_statements",
    );
    let database = Database::on(&server, "service").await?;
    let s = Service::on(database, &["--max-hold", "10m"]).await?;
    for seconds in [100, 200, 300] {
        let xid = s.f.begin_for(Duration::from_secs(seconds)).await?;
        s.lock_row(xid).await?;
        s.f.roll_back(xid).await?;
    }
    let mut admin = s.database.client_as("postgres", "").await?;
    admin.ok(&["CREATE EXTENSION pg_stat_statements"]).await?;
    let entries =
        "SELECT count(*) FROM pg_stat_statements WHERE query LIKE '%idle_in_transaction%'";
    let entries = s.f.number(entries).await?;
    assert!(entries <= 1, "{entries} entries");
    Ok(())
}

#[tokio::test]
async fn graceful_stop_waits_for_the_decisions_of_open_branches() -> Result<()> {
    let mut s = Service::new(&[]).await?;
    let replica = s.f.held_proxy(&s.database.url, &[]).await?;
    let (committed, rolled_back) = (s.f.begin().await?, s.f.begin().await?);
    s.lock_row(committed).await?;
    let mut busy = s.proxy.app_in(rolled_back).await?;
    busy.ok(&["BEGIN", "SELECT put(2)"]).await?;
    let mut idle = s.proxy.app().await?;
    s.proxy.signal(Signal::TERM)?;
    s.proxy.until_metric("ready 0").await?;
    busy.ok(&["COMMIT"]).await?;
    idle.set(s.f.begin().await?).await?;
    assert_eq!(idle.run("SELECT put(4)").await?, "error 40000, idle");

    // During a rolling restart, the transaction's next call reaches another replica.
    replica
        .app_in(committed)
        .await?
        .ok(&["SELECT put(3)"])
        .await?;
    assert_eq!(s.f.commit(committed).await?, Status::Committed);
    s.f.roll_back(rolled_back).await?;
    assert_eq!(idle.answer().await?, "error 57P01, closed");
    assert!(
        s.proxy.process.ended(SOON).await?,
        "{}",
        s.proxy.process.output()
    );
    assert_eq!(s.direct.ids().await?, "{1,3}");
    Ok(())
}

#[tokio::test]
async fn flags_that_contradict_held_sessions_are_refused() -> Result<()> {
    let s = Service::new(&[]).await?;
    // This port is taken, so nothing could listen there even without the refusal.
    let public = format!("0.0.0.0:{}", s.proxy.port);
    let own = format!("127.0.0.1:{}", s.proxy.port);
    let cases: [(&[&str], &str); 3] = [
        (&["--mode", "held", "--behind-pooler"], "--behind-pooler"),
        (&["--mode", "xa", "--commit-last"], "--mode held"),
        (
            &[
                "--mode",
                "held",
                "--peer-listen",
                &public,
                "--peer-address",
                &own,
            ],
            "--tls-certificate",
        ),
    ];
    for (flags, advice) in cases {
        let refusal = s.f.spawn(&s.database.url, flags)?.refusal().await?;
        assert!(refusal.contains(advice), "{flags:?}: {refusal}");
    }
    Ok(())
}
