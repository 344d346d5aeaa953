//! One connection through a relay, and the ways to forward its bytes.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split},
    net::TcpStream,
    sync::{mpsc, watch},
    time::sleep,
};

use super::{Cut, lock};

/// The most that is read at once.
const CHUNK_BYTES: usize = 64 << 10;

/// A socket, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// Which way a chunk of bytes travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the client to the server.
    Request,
    /// From the server to the client.
    Answer,
}

/// Both ends of a connection. Bytes move only while one of its methods runs, and dropping an end
/// closes that end.
pub struct Connection {
    /// The socket to the client.
    pub client: TcpStream,
    /// The socket to the server, which a hook may wrap in TLS.
    pub server: Box<dyn Stream>,
    /// What the client has sent, and the server has not been given yet.
    pub request: Vec<u8>,
    /// What the server has sent, and the client has not been given yet.
    answer: Vec<u8>,
    cut: watch::Receiver<Option<Cut>>,
    trips: Arc<AtomicU64>,
    server_sent_last: AtomicBool,
}

/// What to do with a chunk that has been read.
enum Action {
    Forward,
    Discard,
    Stop,
}

impl Connection {
    pub(super) async fn open(
        client: TcpStream,
        target: SocketAddr,
        cut: watch::Receiver<Option<Cut>>,
        trips: Arc<AtomicU64>,
    ) -> io::Result<Self> {
        let server = TcpStream::connect(target).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        Ok(Self {
            client,
            server: Box::new(server),
            request: Vec::with_capacity(CHUNK_BYTES),
            answer: Vec::with_capacity(CHUNK_BYTES),
            cut,
            trips,
            server_sent_last: AtomicBool::new(true),
        })
    }

    /// Forwards everything.
    ///
    /// # Errors
    /// When either end closes.
    pub async fn forward(mut self) -> io::Result<()> {
        self.forward_until(|_, _| false).await
    }

    /// Forwards in both directions until `stops` returns true for a chunk. The next call forwards
    /// that chunk first.
    ///
    /// # Errors
    /// If either end closes before that.
    pub async fn forward_until(
        &mut self,
        stops: impl FnMut(Direction, &[u8]) -> bool,
    ) -> io::Result<()> {
        let stops = Mutex::new(stops);
        let cut = || *self.cut.borrow();
        let action = |direction, bytes: &[u8]| {
            let is_answer = direction == Direction::Answer;
            if self.server_sent_last.swap(is_answer, SeqCst) && !is_answer {
                self.trips.fetch_add(1, SeqCst);
            }
            match (cut(), direction) {
                (Some(Cut::Silent), _) | (Some(_), Direction::Answer) => Action::Discard,
                _ if lock(&stops)(direction, bytes) => Action::Stop,
                _ => Action::Forward,
            }
        };
        let (from_client, to_client) = self.client.split();
        let (from_server, to_server) = split(&mut self.server);
        let on_request = |bytes: &[u8]| action(Direction::Request, bytes);
        let on_answer = |bytes: &[u8]| action(Direction::Answer, bytes);
        let answers = async {
            let ended = copy(from_server, to_client, &mut self.answer, on_answer).await;
            // After a cut, the client does not learn that the server has closed the connection.
            match cut() {
                None => ended,
                Some(_) => std::future::pending().await,
            }
        };
        tokio::select! {
            ended = copy(from_client, to_server, &mut self.request, on_request) => ended,
            ended = answers => ended,
        }
    }

    /// Forwards each chunk after `delay`, without limiting the number of chunks in flight. This counts
    /// no round trips, and ignores every cut but [`Cut::Closed`].
    pub async fn forward_after(mut self, delay: Duration) {
        let (from_client, to_client) = self.client.split();
        let (from_server, to_server) = split(self.server);
        tokio::join!(
            copy_after(from_client, to_server, delay),
            copy_after(from_server, to_client, delay),
        );
    }
}

/// Copies until `action` stops it. What has been read and not written stays in `unsent`, so no byte
/// is lost if the other direction stops first.
async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    unsent: &mut Vec<u8>,
    action: impl Fn(&[u8]) -> Action,
) -> io::Result<()> {
    loop {
        while !unsent.is_empty() {
            let written = to.write(unsent).await?;
            unsent.drain(..written);
        }
        to.flush().await?;
        if from.read_buf(unsent).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match action(unsent) {
            Action::Forward => {}
            Action::Discard => unsent.clear(),
            Action::Stop => return Ok(()),
        }
    }
}

async fn copy_after(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    delay: Duration,
) {
    let (sender, mut chunks) = mpsc::unbounded_channel();
    let read = async move {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        while from.read_buf(&mut chunk).await.is_ok_and(|bytes| bytes > 0) {
            let _ = sender.send((sleep(delay), chunk.split_off(0)));
        }
    };
    let write = async move {
        while let Some((arrival, chunk)) = chunks.recv().await {
            arrival.await;
            let _ = to.write_all(&chunk).await;
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}
