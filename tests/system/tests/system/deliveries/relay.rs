//! Tests that a relay neither hangs nor dies unnoticed.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
};

use accede_test_servers::relay::{Connection, Direction, Relay, contains};
use axum::http::StatusCode;

use super::{receiver::Receiver, *};

/// Swallows the next `silenced` reads of the outbox, and never responds on those connections again.
async fn silence_reads(mut connection: Connection, silenced: Arc<AtomicU32>) -> io::Result<()> {
    let is_silenced = |direction, bytes: &[u8]| {
        direction == Direction::Request
            && contains(bytes, "SELECT id FROM accede_outbox")
            && silenced
                .try_update(SeqCst, SeqCst, |left| left.checked_sub(1))
                .is_ok()
    };
    connection.forward_until(is_silenced).await?;
    std::future::pending().await
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_connection_times_out_and_fails_the_readiness_probe() -> Result<()> {
    let receiver = Receiver::start(|_| Some(StatusCode::OK)).await?;
    let f = Fixture::new(&receiver.url).await?;
    f.accede(&format!(
        "subscription add placed mail --url {}",
        receiver.url
    ))
    .await?;
    let (silenced, port) = (Arc::new(AtomicU32::new(0)), free_port());
    let shared = Arc::clone(&silenced);
    let hook = move |connection| silence_reads(connection, Arc::clone(&shared));
    let (url, _network) = Relay::to_database(&f.url, hook).await?;
    let _relay = f
        .command(&format!(
            "relay {url}?sslmode=disable --http-listen 127.0.0.1:{port}"
        ))
        .spawn()?;
    let probe = async |status: u16, part: &str| {
        let response = reqwest::get(format!("http://127.0.0.1:{port}/readyz"))
            .await
            .ok()?;
        (response.status() == status && response.text().await.ok()?.contains(part)).then_some(())
    };
    eventually("the relay is ready", SOON, || probe(200, "ready")).await?;
    silenced.store(1, SeqCst);
    eventually("a read hangs", SOON, async || {
        (silenced.load(SeqCst) == 0).then_some(())
    })
    .await?;
    f.write("placed", "a", b"1").await?;
    eventually("the read times out", SOON, || probe(503, "did not respond")).await?;
    receiver.until(true, 1).await?;
    eventually("the relay recovers", SOON, || probe(200, "ready")).await?;
    f.daemon.kill()?;
    eventually("the probe reports the lost coordinator", SOON, || {
        probe(503, "coordinator")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_relay_is_reported_even_after_a_coordinator_restart() -> Result<()> {
    const SERIES: &str = "accede_outbox_relay_silent_seconds{database=\"db\"} ";
    async fn silence(f: &Fixture) -> Option<f64> {
        let metrics = f.page("/metrics").await.ok()?;
        metrics.split(SERIES).nth(1)?.lines().next()?.parse().ok()
    }
    let f = Fixture::new("").await?;
    let mut relay = f.relay()?;
    eventually("the relay has reported", SOON, || silence(&f)).await?;
    relay.kill().await?;
    let f = f.crash().await?;
    // Seven seconds of silence is longer than the interval at which a live relay reports to the
    // coordinator.
    eventually("the relay is reported silent", SOON, async || {
        silence(&f).await.filter(|seconds| *seconds > 7.0)
    })
    .await?;
    let mut relay = f.relay()?;
    eventually("the new relay reports", SOON, async || {
        silence(&f).await.filter(|seconds| *seconds < 5.0)
    })
    .await?;
    relay.kill().await?;
    let forget = async || {
        f.accede("resource forget db --by ann --reason retired")
            .await
            .ok()
    };
    eventually("the name is free", SOON, forget).await?;
    assert_eq!(silence(&f).await, None);
    Ok(())
}
