//! Simulates TCP-like connections: bytes delayed by a partition arrive when it heals.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use accede_log::cluster::{Connection, Member, Network};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex, split},
    sync::watch,
    time::sleep,
};

const BUFFER_BYTES: usize = 16 * 1024;

/// One direction of a connection, as the names of the sender and the receiver.
type Direction = (String, String);

#[derive(Default)]
pub(crate) struct Net {
    pub(crate) listening: Mutex<BTreeMap<String, Member>>,
    cut: watch::Sender<BTreeSet<Direction>>,
}

impl Net {
    /// Blocks all traffic from `from` to `to`, in that direction only.
    pub(crate) fn cut(&self, from: &str, to: &str) {
        self.cut
            .send_if_modified(|cut| cut.insert((from.to_owned(), to.to_owned())));
    }

    pub(crate) fn partition(&self, one: &str, other: &str) {
        self.cut(one, other);
        self.cut(other, one);
    }

    pub(crate) fn heal(&self) {
        self.cut.send_modify(BTreeSet::clear);
    }

    async fn wait_for_delivery(&self, direction: &Direction) {
        sleep(Duration::from_millis(rand::random_range(1..8))).await;
        self.cut
            .subscribe()
            .wait_for(|cut| !cut.contains(direction))
            .await
            .unwrap();
    }

    async fn forward(
        self: Arc<Self>,
        direction: Direction,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let bytes = from.read(&mut buffer).await?;
            self.wait_for_delivery(&direction).await;
            if bytes == 0 {
                return to.shutdown().await;
            }
            to.write_all(&buffer[..bytes]).await?;
        }
    }
}

/// The named member's access to the simulated network.
pub(crate) struct Endpoint(pub(crate) Arc<Net>, pub(crate) String);

impl Network for Endpoint {
    fn connect<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let Self(net, own) = self;
            let (there, back) = (
                (own.clone(), name.to_owned()),
                (name.to_owned(), own.clone()),
            );
            net.wait_for_delivery(&there).await;
            net.wait_for_delivery(&back).await;
            let member = net.listening.lock().get(name).cloned();
            let member = member.ok_or(io::ErrorKind::ConnectionRefused)?;
            let ((ours, near), (theirs, far)) = (duplex(BUFFER_BYTES), duplex(BUFFER_BYTES));
            let (near, far) = (split(near), split(far));
            tokio::spawn(Arc::clone(net).forward(there, near.0, far.1));
            tokio::spawn(Arc::clone(net).forward(back, far.0, near.1));
            tokio::spawn(async move { member.answer(Box::new(theirs), |_| true).await });
            Ok(Box::new(ours) as _)
        })
    }
}
