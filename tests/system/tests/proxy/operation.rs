//! Tests starting, monitoring and stopping a proxy.

use std::process::Command;

use accede_proto::v1::Status;
use accede_rm_agent::schema;
use accede_test_servers::until;
use accede_tests::daemon::binary;
use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use crate::fixture::{Fixture, SOON, TAKE, until_page};

#[tokio::test]
async fn graceful_stop_lets_open_transactions_finish() -> Result<()> {
    let f = Fixture::new().await?;
    let (mut proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    let (mut idle, mut busy) = (proxy.client().await?, proxy.client_in(xid).await?);
    busy.ok(&["BEGIN", TAKE]).await?;
    proxy.signal(Signal::TERM)?;
    assert_eq!(idle.answer().await?, "error 57P01, closed");
    assert_eq!(
        proxy.get("readyz").await?,
        "503 not ready: the proxy is stopping\n"
    );
    assert_eq!(busy.run("COMMIT").await?, "COMMIT, idle");
    assert_eq!(busy.answer().await?, "error 57P01, closed");
    assert!(
        proxy.process.ended(SOON).await?,
        "{}",
        proxy.process.output()
    );

    let _next = f.proxy(&[]).await?;
    assert_eq!(f.commit(xid).await?, Status::Committed);
    assert_eq!(f.count().await?, 99);
    Ok(())
}

#[tokio::test]
async fn ordinary_writes_work_without_a_coordinator() -> Result<()> {
    let mut f = Fixture::new().await?;
    let xid = f.begin().await?;
    f.coordinator
        .take()
        .context("the process is running")?
        .kill()?;
    // The commit must read the catalog within this limit before it waits for the coordinator.
    let proxy = f.spawn(&f.url, &["--lock-wait", "6s", "--max-connections", "1"])?;
    let mut client = until(async || proxy.marked_client().await).await?;
    client.ok(&[TAKE]).await?;
    let refused = proxy
        .client()
        .await
        .err()
        .context("one client is the limit")?;
    assert!(refused.to_string().contains("53300"), "{refused}");

    client.set(xid).await?;
    client.ok(&["SELECT FROM stock"]).await?;
    assert_eq!(client.run(TAKE).await?, "error 40000, idle");
    // The packages know by these words that only they can prevent the global commit.
    assert!(
        client.error.contains("refused (Unreachable)"),
        "{}",
        client.error
    );
    assert_eq!(f.count().await?, 99);
    until_page(
        &proxy.process,
        "readyz",
        "503 not ready: the coordinator is unreachable",
    )
    .await?;
    assert_eq!(proxy.get("healthz").await?, "200 ok\n");

    let metrics = proxy.get("metrics").await?;
    for line in [
        "accede_proxy_connections 1",
        "accede_proxy_ready 0",
        "accede_proxy_commits_total{result=\"committed\"} 1",
        "accede_proxy_commits_total{result=\"refused\"} 1",
    ] {
        assert!(
            metrics.lines().any(|found| found == line),
            "{line} in {metrics}"
        );
    }
    let guide = include_str!("../../../../docs/guides/proxy.md");
    for name in metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next())
    {
        assert!(guide.contains(name), "the guide lacks {name}");
    }
    Ok(())
}

#[tokio::test]
async fn startup_errors_suggest_a_fix() -> Result<()> {
    let f = Fixture::new().await?;
    let taken = f
        .coordinator
        .as_ref()
        .context("the process is running")?
        .addr
        .to_string();
    let cases: [(&str, &[&str], &str); 5] = [
        ("redis://127.0.0.1/b", &[], "PostgreSQL"),
        (&f.url, &["--listen", "0.0.0.0:0"], "--tls-certificate"),
        (&f.url, &["--listen", "6543"], "127.0.0.1:6543"),
        (&f.url, &["--listen", &taken], "cannot listen on"),
        (
            &f.url,
            &["--tls-certificate", "/dev/null", "--tls-key", "/dev/null"],
            "no certificate",
        ),
    ];
    for (url, flags, advice) in cases {
        let refusal = f.spawn(url, flags)?.refusal().await?;
        assert!(refusal.contains(advice), "{flags:?}: {refusal}");
    }
    schema::remove_capture(&f.url).await?;
    let refusal = f.spawn(&f.url, &[])?.refusal().await?;
    assert!(refusal.contains("accede schema capture"), "{refusal}");
    Ok(())
}

#[tokio::test]
async fn rollback_with_wait_returns_after_the_undo_and_fails_if_that_takes_too_long() -> Result<()>
{
    let f = Fixture::new().await?;
    let (proxy, xid) = (f.proxy(&[]).await?, f.begin().await?);
    proxy.client_in(xid).await?.ok(&[TAKE]).await?;
    let roll_back = |wait: &str| {
        let mut command = Command::new(binary());
        command.args([
            "--coordinator",
            &f.coordinator_url,
            "tx",
            "rollback",
            wait,
            &xid.to_string(),
        ]);
        command.output()
    };
    let mut blocker = f.client().await?;
    blocker
        .ok(&["BEGIN", "SELECT FROM stock FOR UPDATE"])
        .await?;
    let blocked = roll_back("--wait=100ms")?;
    let error = String::from_utf8(blocked.stderr)?;
    ensure!(
        !blocked.status.success() && error.contains("has not finished"),
        "{error}"
    );
    blocker.ok(&["COMMIT"]).await?;
    assert!(roll_back("--wait")?.status.success());
    assert_eq!(f.count().await?, 100);
    Ok(())
}

#[tokio::test]
async fn changed_certificate_is_shown_without_a_restart() -> Result<()> {
    let f = Fixture::new().await?;
    let path = |name: &str| f.home.path().join(name).display().to_string();
    for folder in ["old", "new"] {
        f.accede(&["tls", "create", "--members", "localhost", &path(folder)])
            .await?;
    }
    let (certificate, key) = (path("old/localhost.pem"), path("old/localhost.key"));
    let proxy = f
        .proxy(&["--tls-certificate", &certificate, "--tls-key", &key])
        .await?;
    let shows = async |authority: &str| {
        let stream = tokio::net::TcpStream::connect(("127.0.0.1", proxy.port)).await?;
        crate::tls::handshake(stream, path(authority).as_ref()).await
    };
    std::fs::copy(path("new/localhost.pem"), certificate)?;
    until_page(&proxy.process, "metrics", "\naccede_reload_failed 1").await?;
    shows("old/ca.pem").await?;
    std::fs::copy(path("new/localhost.key"), key)?;
    until(async || shows("new/ca.pem").await).await?;
    let metrics = proxy.get("metrics").await?;
    let expiry = metrics
        .lines()
        .find_map(|line| line.strip_prefix("accede_certificate_expiry_timestamp_seconds "));
    assert!(expiry.context("no metric")?.parse::<f64>()? > 1e9);
    Ok(())
}

#[tokio::test]
async fn expired_certificate_is_reported_in_the_log_and_the_metrics() -> Result<()> {
    let f = Fixture::new().await?;
    let mut expired = rcgen::CertificateParams::new(["localhost".to_owned()])?;
    expired.not_after = rcgen::date_time_ymd(2020, 2, 2);
    let secret = rcgen::KeyPair::generate()?;
    let path = |name: &str| f.home.path().join(name).display().to_string();
    let (certificate, key) = (path("expired.pem"), path("expired.key"));
    std::fs::write(&certificate, expired.self_signed(&secret)?.pem())?;
    std::fs::write(&key, secret.serialize_pem())?;
    let proxy = f
        .proxy(&["--tls-certificate", &certificate, "--tls-key", &key])
        .await?;
    let expiry = "\naccede_certificate_expiry_timestamp_seconds 1580601600";
    until_page(&proxy.process, "metrics", expiry).await?;
    until(async || {
        let log = proxy.process.output();
        ensure!(log.contains("expired.pem has expired"), "{log}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn running_proxy_is_unready_while_the_capture_is_missing() -> Result<()> {
    let f = Fixture::new().await?;
    let proxy = f.proxy(&[]).await?;
    let mut direct = f.client().await?;
    direct.ok(&["DROP SCHEMA accede_capture CASCADE"]).await?;
    until_page(&proxy.process, "readyz", "accede schema capture").await?;
    until_page(&proxy.process, "metrics", "\naccede_proxy_ready 0").await?;
    schema::capture(&f.url, &["visits".to_owned()]).await?;
    until_page(&proxy.process, "readyz", "200 ready\n").await
}
