//! Frames written by hand: the ways of `seata-go`, rare answers, and what is refused.

use accede_tests::seata::{ASK, Frame, frame, long, text, who};
use anyhow::{Result, ensure};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{SOON, ground::Ground};

const DSN: &str = "ann:secret@tcp(db:3306)/shop";
/// A kind of frames, and types of branches.
const ONE_WAY: u8 = 2;
const AT: u8 = 0;
const XA: u8 = 3;

/// One connection for both roles.
struct Go(TcpStream);

impl Go {
    /// One that says the name of its database gets orders.
    async fn connect(ground: &Ground, resources: &str) -> Result<Self> {
        let mut go = Self(TcpStream::connect(&ground.door).await?);
        let who = who("1.5.2");
        go.0.write_all(&frame(ONE_WAY, 1, 101, &[&who])).await?;
        go.read(102).await?;
        go.ask(103, &[&who, &long(resources)]).await?;
        Ok(go)
    }

    async fn read(&mut self, code: u8) -> Result<Frame> {
        let frame = timeout(SOON, Frame::read(&mut self.0)).await??;
        ensure!(frame.code == code, "{frame:?} instead of type {code}");
        Ok(frame)
    }

    async fn ask(&mut self, code: u8, fields: &[&[u8]]) -> Result<Frame> {
        self.0.write_all(&frame(ASK, 2, code, fields)).await?;
        self.read(code + 1).await
    }

    async fn begin(&mut self) -> Result<String> {
        let name = text(&"ü".repeat(200));
        Ok(self.ask(1, &[&i32::MAX.to_be_bytes(), &name]).await?.xid())
    }

    async fn register(&mut self, xid: &str, kind: u8, rows: &str) -> Result<Vec<u8>> {
        self.ask(
            11,
            &[&text(xid), &[kind], &text(DSN), &long(rows), &long("{}")],
        )
        .await
        .map(|answer| answer.fields)
    }

    /// Takes an order of this type. Returns the frame that answers it with this status.
    async fn order(&mut self, code: u8, status: u8) -> Result<Vec<u8>> {
        let order = self.read(code).await?;
        ensure!(order.id >= 1 << 30 && String::from_utf8_lossy(&order.fields).contains(DSN));
        Ok(order.answer(status))
    }

    async fn answer(&mut self, code: u8, status: u8) -> Result<()> {
        let answer = self.order(code, status).await?;
        Ok(self.0.write_all(&answer).await?)
    }
}

#[tokio::test]
async fn a_client_in_go_is_repaired_and_hears_of_no_false_commit() -> Result<()> {
    let ground = Ground::new().await?;
    let (mut go, mut second) = (
        Go::connect(&ground, DSN).await?,
        Go::connect(&ground, "").await?,
    );
    let xid = go.begin().await?;
    go.register(&xid, AT, "stock:1").await?;
    ground.accede(&format!("tx rollback {xid}")).await;
    // "Committed" ends no rollback. Then: others have changed the rows.
    go.answer(5, 5).await?;
    go.answer(5, 10).await?;
    ground.until(&xid, "is stuck").await?;
    go.0.write_all(&frame(ASK, 3, 7, &[&text(&xid), &text("")]))
        .await?;
    ensure!(go.ask(15, &[&text(&xid), &text("")]).await?.fields == [1, 0, 12]);
    ground.repair(&xid, "apply").await;
    ground.until(&xid, "cannot overwrite rows").await?;
    ground.repair(&xid, "accept").await;
    second.0.write_all(&go.order(3, 5).await?).await?;
    ground.until(&xid, "has rolled back").await?;

    let shown = ground.accede("status").await + &ground.daemon.as_ref().unwrap().output();
    ensure!(
        shown.contains("seata:tcp(db:3306)/shop") && !shown.contains("secret"),
        "{shown}"
    );
    Ok(())
}

#[tokio::test]
async fn a_branch_of_xa_that_is_gone_does_not_count_as_committed_at_once() -> Result<()> {
    let ground = Ground::new().await?;
    let mut go = Go::connect(&ground, DSN).await?;
    let xid = go.begin().await?;
    go.register(&xid, XA, "").await?;
    ground.accede(&format!("tx commit {xid}")).await;
    go.answer(3, 11).await?;
    ground.until(&xid, "has not prepared the branch").await?;
    ground.repair(&xid, "retry").await;
    go.answer(3, 11).await?;
    go.answer(3, 5).await?;
    ground.until(&xid, "has committed").await
}

#[tokio::test]
async fn what_cannot_be_served_is_refused_with_its_reason() -> Result<()> {
    let ground = Ground::new().await?;
    let mut go = Go::connect(&ground, DSN).await?;
    let (xid, many) = (
        go.begin().await?,
        (0..200_000)
            .map(|row| format!("{row},"))
            .collect::<String>(),
    );
    for (xid, kind, rows, reason) in [
        (
            "10.0.0.5:8091:2612345678901234",
            AT,
            "t:1",
            "is not an XID that this coordinator gives",
        ),
        (&*xid, AT, &*format!("t:{many}"), "20000"),
        (&*xid, 2, "", "state machines are not served"),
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
        (with(3, 255), "at most 4194304"),
        (with(17, 99), "message type 99"),
        (with(18, 99), "damaged"),
        (with(2, 2), "did not register first"),
    ] {
        let mut stream = TcpStream::connect(&ground.door).await?;
        stream.write_all(&bytes).await?;
        ensure!(timeout(SOON, stream.read(&mut [0])).await?? == 0);
        accede_tests::eventually(reason, SOON, async || {
            ground.daemon.as_ref()?.output().find(reason)
        })
        .await?;
    }
    ensure!(
        ground
            .accede("check-config --seata-listen 192.0.2.1:8091")
            .await
            .contains("neither TLS nor logins")
    );
    Ok(())
}
