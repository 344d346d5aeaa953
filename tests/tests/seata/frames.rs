//! Frames written by hand: the ways of `seata-go`, rare answers, and what is refused.

use anyhow::{Result, ensure};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{SOON, ground::Ground};

const DSN: &str = "ann:secret@tcp(db:3306)/shop";
/// Kinds of frames, and types of branches.
const ASK: u8 = 0;
const ANSWER: u8 = 1;
const ONE_WAY: u8 = 2;
const AT: u8 = 0;
const XA: u8 = 3;

fn text(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn long(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
}

fn frame(kind: u8, id: u32, code: u8, fields: &[&[u8]]) -> Vec<u8> {
    let body = fields.concat();
    let length = (18 + body.len() as u32).to_be_bytes();
    [
        &[0xda, 0xda, 1][..],
        &length,
        &[0, 16, kind, 1, 0],
        &id.to_be_bytes(),
        &[0, code],
        &body,
    ]
    .concat()
}

/// One connection for both roles.
struct Go(TcpStream);

impl Go {
    /// One that says the name of its database gets orders.
    async fn connect(ground: &Ground, resources: &str) -> Result<Self> {
        let mut go = Self(TcpStream::connect(&ground.door).await?);
        let who = ["1.5.2", "shop", "group", ""].map(text).concat();
        go.0.write_all(&frame(ONE_WAY, 1, 101, &[&who])).await?;
        go.read(102).await?;
        go.ask(103, &[&who, &long(resources)]).await?;
        Ok(go)
    }

    async fn read(&mut self, code: u8) -> Result<(u32, Vec<u8>)> {
        let mut head = [0; 18];
        timeout(SOON, self.0.read_exact(&mut head)).await??;
        let mut fields = vec![0; u32::from_be_bytes(head[3..7].try_into()?) as usize - 18];
        self.0.read_exact(&mut fields).await?;
        ensure!(
            head[17] == code,
            "type {} instead of {code}: {fields:?}",
            head[17]
        );
        Ok((u32::from_be_bytes(head[12..16].try_into()?), fields))
    }

    async fn ask(&mut self, code: u8, fields: &[&[u8]]) -> Result<Vec<u8>> {
        self.0.write_all(&frame(ASK, 2, code, fields)).await?;
        Ok(self.read(code + 1).await?.1)
    }

    async fn begin(&mut self) -> Result<String> {
        let answer = self
            .ask(1, &[&i32::MAX.to_be_bytes(), &text(&"ü".repeat(200))])
            .await?;
        Ok(String::from_utf8(answer[4..answer.len() - 2].to_vec())?)
    }

    async fn register(&mut self, xid: &str, kind: u8, rows: &str) -> Result<Vec<u8>> {
        self.ask(
            11,
            &[&text(xid), &[kind], &text(DSN), &long(rows), &long("{}")],
        )
        .await
    }

    /// Takes an order of this type. Returns the frame that answers it with this status.
    async fn order(&mut self, code: u8, status: u8) -> Result<Vec<u8>> {
        let (id, fields) = self.read(code).await?;
        ensure!(id >= 1 << 30 && String::from_utf8_lossy(&fields).contains(DSN));
        let xid_and_branch = &fields[..2 + usize::from(fields[1]) + 8];
        Ok(frame(
            ANSWER,
            id,
            code + 1,
            &[&[1, 0], xid_and_branch, &[status]],
        ))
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
    ensure!(go.ask(15, &[&text(&xid), &text("")]).await? == [1, 0, 12]);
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
