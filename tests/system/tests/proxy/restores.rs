//! Tests what an operator sees after the coordinator or a database has gone back in time.

use std::{path::Path, process::Command};

use accede_proto::{Xid, v1::Status};
use accede_test_servers::{postgres::Postgres, until};
use accede_tests::daemon::Daemon;
use anyhow::{Context as _, Result, ensure};

use crate::fixture::{Fixture, Proxy, TAKE};

fn stop(f: &mut Fixture) -> Result<u16> {
    let coordinator = f.coordinator.take().context("it is running")?;
    let port = coordinator.addr.port();
    coordinator.kill().map(|()| port)
}

async fn start(f: &mut Fixture, data: &Path, port: u16) -> Result<()> {
    f.coordinator = Some(Daemon::start(data, port).await?);
    Ok(())
}

#[tokio::test]
async fn restored_disk_lists_what_is_half_done_and_waits_for_a_recovery() -> Result<()> {
    let mut f = Fixture::new().await?;
    let (data, saved) = (f.home.path().join("data"), f.home.path().join("saved"));
    let open = f.begin().await?.to_string();
    let port = stop(&mut f)?;
    ensure!(
        Command::new("cp")
            .arg("-a")
            .args([&data, &saved])
            .status()?
            .success()
    );
    start(&mut f, &data, port).await?;
    let (undone, prepared) = (until(async || f.begin().await).await?, f.begin().await?);
    let (at, xa) = (f.proxy(&[]).await?, f.proxy(&["--mode", "xa"]).await?);
    at.client_in(undone).await?.ok(&[TAKE]).await?;
    let mut client = xa.client_in(prepared).await?;
    client
        .ok(&["BEGIN", "DELETE FROM stock WHERE product = 2", "COMMIT"])
        .await?;

    stop(&mut f)?;
    start(&mut f, &saved, port).await?;
    f.until_metric("accede_log_rewound 1").await?;
    f.until_metric("accede_orphans 2").await?;
    // The latest report counts, and the other proxy may be halfway through its search.
    until(async || {
        let status = f.accede(&["status"]).await?;
        for xid in [undone, prepared] {
            ensure!(status.contains(&xid.to_string()), "{status}");
        }
        Ok(())
    })
    .await?;
    // A restart is no recovery.
    stop(&mut f)?;
    start(&mut f, &saved, port).await?;
    let refusal = f
        .accede(&["tx", "rollback", &open])
        .await
        .expect_err("the log is rewound");
    assert!(
        refusal.to_string().contains("accede cluster recover"),
        "{refusal}"
    );

    // The complete log is not behind the one that has run since.
    stop(&mut f)?;
    start(&mut f, &data, port).await?;
    f.until_metric("accede_agents 2").await?;
    f.until_metric("accede_log_rewound 0").await?;

    stop(&mut f)?;
    let folder = saved.to_string_lossy();
    f.accede(&[
        "cluster",
        "recover",
        "--data-dir",
        &folder,
        "--by",
        "test",
        "--reason",
        "a restored disk",
    ])
    .await?;
    start(&mut f, &saved, port).await?;
    f.until_metric("accede_orphans 2").await?;
    f.accede(&["tx", "begin"]).await?;
    let name = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
    let name: String = sqlx::query_scalar(name).fetch_one(&f.direct).await?;
    f.client()
        .await?
        .ok(&[&format!("ROLLBACK PREPARED '{name}'")])
        .await?;
    f.until_metric("accede_orphans 1").await
}

/// Commits a global transaction with one statement, as soon as the proxy has a database.
async fn commit(f: &Fixture, proxy: &Proxy, sql: &str) -> Result<Xid> {
    until(async || {
        let xid = f.begin().await?;
        if let Err(error) = async { proxy.client_in(xid).await?.ok(&[sql]).await }.await {
            return f.roll_back(xid).await.and(Err(error));
        }
        f.commit(xid).await?;
        ensure!(f.ended(xid).await? == Status::Committed);
        Ok(xid)
    })
    .await
}

/// Has a lossless failover, and returns a transaction that the next one will lose.
async fn transaction_at_risk(f: &Fixture, server: &Postgres, proxy: &Proxy) -> Result<Xid> {
    commit(f, proxy, TAKE).await?;
    server.add_lagging_replica();
    server.fail_over();
    commit(f, proxy, TAKE).await?;
    server.add_lagging_replica();
    commit(f, proxy, "TABLE stock").await?;
    commit(f, proxy, TAKE).await
}

async fn until_only_loss_is(f: &Fixture, xid: Xid) -> Result<()> {
    f.until_metric("accede_undo_missing_total 1").await?;
    let status = f.accede(&["status", "--json"]).await?;
    ensure!(status.contains(&format!("(1 in all): {xid}.")), "{status}");
    Ok(())
}

#[tokio::test]
async fn new_proxy_names_the_transaction_that_a_failover_has_lost() -> Result<()> {
    let server = Postgres::start_unmanaged("");
    let f = Fixture::on(server.url("postgres")).await?;
    let lost = transaction_at_risk(&f, &server, &f.proxy(&[]).await?).await?;
    server.fail_over();
    let _proxy = f.proxy(&[]).await?;
    until_only_loss_is(&f, lost).await
}

#[tokio::test]
async fn lost_held_session_is_named_although_the_coordinator_has_restarted() -> Result<()> {
    let server = Postgres::start_unmanaged("");
    let mut f = Fixture::on(server.url("postgres")).await?;
    let proxy = f.proxy(&["--mode", "held", "--commit-last"]).await?;
    let lost = transaction_at_risk(&f, &server, &proxy).await?;
    let (data, port) = (f.home.path().join("data"), stop(&mut f)?);
    server.fail_over();
    start(&mut f, &data, port).await?;
    until_only_loss_is(&f, lost).await
}
