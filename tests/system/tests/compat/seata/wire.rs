//! A connection on which tests send raw frames.

use accede_tests::seata::{ASK, Frame, frame, long, text, who, who_of};
use anyhow::{Result, ensure};
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::timeout};

use crate::{SOON, fixture::Fixture};

pub(super) const DSN: &str = "ann:secret@tcp(db:3306)/shop";
/// The frame type of a one-way request. The next constants are Seata's codes for branch types.
pub(super) const ONE_WAY: u8 = 2;
pub(super) const AT: u8 = 0;
pub(super) const TCC: u8 = 1;
pub(super) const STATE_MACHINE: u8 = 2;
pub(super) const XA: u8 = 3;

/// Seata's message types for phase-two orders. The constants from `COMMITTED` on are the branch
/// statuses in the responses.
pub(super) const COMMIT: u8 = 3;
pub(super) const ROLL_BACK: u8 = 5;
pub(super) const COMMITTED: u8 = 5;
pub(super) const ROLLED_BACK: u8 = 8;
pub(super) const RETRY_ROLLBACK: u8 = 9;

/// One connection for both the TM and the RM role. It gets the orders for the resources that it
/// announces.
pub(super) struct Client {
    pub(super) stream: TcpStream,
    /// The resource on which this client registers its branches.
    pub(super) resource: &'static str,
}

impl Client {
    pub(super) async fn connect(fixture: &Fixture, resource: &'static str) -> Result<Self> {
        let stream = TcpStream::connect(&fixture.seata).await?;
        Ok(Self { stream, resource })
    }

    pub(super) async fn go(fixture: &Fixture, announced: &str) -> Result<Self> {
        let (mut go, who) = (Self::connect(fixture, DSN).await?, who("1.5.2"));
        go.send(&frame(ONE_WAY, 1, 101, &[&who])).await?;
        go.read(102).await?;
        go.ask(103, &[&who, &long(announced)]).await?;
        Ok(go)
    }

    /// Connects as a Java client that registers its branches on the action `hold`.
    pub(super) async fn java(
        fixture: &Fixture,
        application: &str,
        announced: &str,
    ) -> Result<Self> {
        let mut java = Self::connect(fixture, "hold").await?;
        java.ask(103, &[&who_of(application, "1.6.1"), &long(announced)])
            .await?;
        Ok(java)
    }

    pub(super) async fn read(&mut self, code: u8) -> Result<Frame> {
        let frame = timeout(SOON, Frame::read(&mut self.stream)).await??;
        ensure!(frame.code == code, "{frame:?} instead of type {code}");
        Ok(frame)
    }

    pub(super) async fn ask(&mut self, code: u8, fields: &[&[u8]]) -> Result<Frame> {
        self.send(&frame(ASK, 2, code, fields)).await?;
        self.read(code + 1).await
    }

    pub(super) async fn begin(&mut self) -> Result<String> {
        let name = text(&"ü".repeat(200));
        Ok(self.ask(1, &[&i32::MAX.to_be_bytes(), &name]).await?.xid())
    }

    pub(super) async fn register(&mut self, xid: &str, kind: u8, rows: &str) -> Result<Vec<u8>> {
        let resource = text(self.resource);
        self.ask(
            11,
            &[&text(xid), &[kind], &resource, &long(rows), &long("{}")],
        )
        .await
        .map(|answer| answer.fields)
    }

    /// Reports a branch's phase-one status. `registered` is the response to the branch's
    /// registration, which contains the branch id.
    pub(super) async fn report(
        &mut self,
        xid: &str,
        registered: &[u8],
        kind: u8,
        status: u8,
    ) -> Result<()> {
        let (branch, resource) = (&registered[registered.len() - 8..], text(self.resource));
        let fields = [
            &text(xid),
            branch,
            &[status],
            &resource,
            &long("{}"),
            &[kind],
        ];
        self.ask(13, &fields).await.map(drop)
    }

    /// Reads a phase-two order with the message type `code`. Returns a response frame with this
    /// branch status, without sending it.
    pub(super) async fn order(&mut self, code: u8, status: u8) -> Result<Vec<u8>> {
        let order = self.read(code).await?;
        ensure!(
            order.id >= 1 << 30 && String::from_utf8_lossy(&order.fields).contains(self.resource)
        );
        Ok(order.answer(status))
    }

    pub(super) async fn answer(&mut self, code: u8, status: u8) -> Result<()> {
        let answer = self.order(code, status).await?;
        self.send(&answer).await
    }

    pub(super) async fn send(&mut self, frame: &[u8]) -> Result<()> {
        Ok(self.stream.write_all(frame).await?)
    }
}
