//! Tests that a relay neither hangs nor dies unnoticed.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::SeqCst},
};

use axum::http::StatusCode;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, copy},
    net::TcpStream,
};

use super::{receiver::Receiver, *};

/// Returns the URL of a proxy that swallows the next `silenced` reads of the outbox, and never
/// responds on those connections again.
async fn silencing(url: &str, silenced: Arc<AtomicU32>) -> Result<String> {
    let (_, rest) = url.split_once('@').context("a user")?;
    let server = rest.split('/').next().context("a host")?.to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = url.replace(&server, &listener.local_addr()?.to_string());
    let forward = move |client: TcpStream| {
        let (server, silenced) = (server.clone(), Arc::clone(&silenced));
        async move {
            let (mut from_client, mut to_client) = client.into_split();
            let (mut from_server, mut to_server) = TcpStream::connect(server).await?.into_split();
            tokio::spawn(async move { copy(&mut from_server, &mut to_client).await });
            let mut buffer = vec![0; 1 << 16];
            loop {
                let count = from_client.read(&mut buffer).await?;
                let is_read = String::from_utf8_lossy(&buffer[..count])
                    .contains("SELECT id FROM accede_outbox");
                if is_read
                    && silenced
                        .fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1))
                        .is_ok()
                {
                    return std::future::pending().await;
                } else if count == 0 {
                    return anyhow::Ok(());
                }
                to_server.write_all(&buffer[..count]).await?;
            }
        }
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client));
        }
    });
    Ok(url)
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
    let url = silencing(&f.url, Arc::clone(&silenced)).await?;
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
