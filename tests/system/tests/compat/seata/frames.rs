//! Sends raw frames to test repairs, rare responses and refusals.

use accede_tests::seata::{ASK, frame, text};
use anyhow::{Result, ensure};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use super::wire::{AT, Client, DSN, XA};
use crate::{SOON, fixture::Fixture};

#[tokio::test]
async fn stuck_rollback_of_a_go_client_is_not_reported_as_a_commit_and_is_repairable() -> Result<()>
{
    let fixture = Fixture::new().await?;
    let (mut go, mut second) = (
        Client::go(&fixture, DSN).await?,
        Client::go(&fixture, "").await?,
    );
    let xid = go.begin().await?;
    go.register(&xid, AT, "stock:1").await?;
    fixture.accede(&format!("tx rollback {xid}")).await;
    // The client answers the rollback order with "committed", which must not end the rollback. Its
    // answer to the retry reports that another writer has changed the rows.
    go.answer(5, 5).await?;
    go.answer(5, 10).await?;
    fixture.until(&xid, "is stuck").await?;
    go.send(&frame(ASK, 3, 7, &[&text(&xid), &text("")]))
        .await?;
    ensure!(go.ask(15, &[&text(&xid), &text("")]).await?.fields == [1, 0, 12]);
    fixture.repair(&xid, "apply").await;
    fixture.until(&xid, "cannot overwrite rows").await?;
    fixture.repair(&xid, "accept").await;
    second.send(&go.order(3, 5).await?).await?;
    fixture.until(&xid, "has rolled back").await?;

    let shown = fixture.accede("status").await + &fixture.daemon.as_ref().unwrap().output();
    ensure!(
        shown.contains("seata:tcp(db:3306)/shop") && !shown.contains("secret"),
        "{shown}"
    );
    Ok(())
}

#[tokio::test]
async fn missing_xa_branch_is_not_immediately_treated_as_committed() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut go = Client::go(&fixture, DSN).await?;
    let xid = go.begin().await?;
    go.register(&xid, XA, "").await?;
    fixture.accede(&format!("tx commit {xid}")).await;
    go.answer(3, 11).await?;
    fixture.until(&xid, "never prepared the branch").await?;
    fixture.repair(&xid, "retry").await;
    go.answer(3, 11).await?;
    go.answer(3, 5).await?;
    fixture.until(&xid, "has committed").await
}

#[tokio::test]
async fn unsupported_frames_are_refused_with_a_reason() -> Result<()> {
    let fixture = Fixture::new().await?;
    let mut go = Client::go(&fixture, DSN).await?;
    let (xid, many) = (
        go.begin().await?,
        (0..600_000)
            .map(|row| format!("{row},"))
            .collect::<String>(),
    );
    for (xid, kind, rows, reason) in [
        (
            "10.0.0.5:8091:2612345678901234",
            AT,
            "t:1",
            "is not an XID that this coordinator issues",
        ),
        (&*xid, AT, &*format!("t:{many}"), "500000"),
        (&*xid, 2, "", "not begun by the state machine engine"),
    ] {
        let answer = go.register(xid, kind, rows).await?;
        ensure!(
            answer[0] == 0 && String::from_utf8_lossy(&answer).contains(reason),
            "{reason}"
        );
    }
    let with = |place: usize, byte| {
        let mut bytes = frame(ASK, 1, 15, &[&[0; 4]]);
        bytes[place] = byte;
        bytes
    };
    for (bytes, reason) in [
        (
            b"PRI * HTTP/2.0\r\n".to_vec(),
            "does not speak Seata's protocol",
        ),
        (with(10, 22), "codec 22"),
        (with(11, 1), "compressor 1"),
        (with(3, 255), "at most 8388608"),
        (with(17, 99), "message type 99"),
        (with(18, 99), "damaged"),
    ] {
        let mut stream = TcpStream::connect(&fixture.seata).await?;
        stream.write_all(&bytes).await?;
        let ended = timeout(SOON, stream.read_to_end(&mut Vec::new())).await?;
        ensure!(ended.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset));
        accede_tests::eventually(reason, SOON, async || {
            fixture.daemon.as_ref()?.output().find(reason)
        })
        .await?;
    }
    ensure!(
        fixture
            .accede("check-config --seata-listen 192.0.2.1:8091")
            .await
            .contains("neither TLS nor authentication")
    );
    Ok(())
}
