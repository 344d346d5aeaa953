//! A relay between the proxy and the database that stops a branch's commit at a chosen point.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use anyhow::Result;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{Notify, watch},
    task::JoinSet,
};

use crate::fixture::{SOON, port_and_database};

/// The statements that end phase one, in AT and in XA.
const LAST_STATEMENTS: [&[u8]; 2] = [b"accede_capture.release()", b"PREPARE TRANSACTION"];

/// The command tags of the responses to `LAST_STATEMENTS`.
const LAST_ANSWERS: [&[u8]; 2] = [b"COMMIT\0", b"PREPARE TRANSACTION\0"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Point {
    /// The branch is registered, and the database has not seen its commit.
    Registered,
    /// The database has committed, and the proxy has not seen the response.
    Committed,
}

pub(crate) struct Tripwire {
    /// The URL of the database, through the relay.
    pub(crate) url: String,
    state: Arc<State>,
    _tasks: JoinSet<()>,
}

struct State {
    point: Point,
    is_armed: AtomicBool,
    reached: Notify,
    /// Whether to resume (`true`) or to drop the connection (`false`).
    verdict: watch::Sender<Option<bool>>,
}

impl Tripwire {
    /// Starts a relay that pauses only the first commit.
    pub(crate) async fn new(url: &str, point: Point) -> Result<Self> {
        let (port, database) = port_and_database(url)?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("postgres://postgres@{}/{database}", listener.local_addr()?);
        let state = Arc::new(State {
            point,
            is_armed: AtomicBool::new(true),
            reached: Notify::new(),
            verdict: watch::Sender::new(None),
        });
        let (mut tasks, shared) = (JoinSet::new(), Arc::clone(&state));
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((proxy, _)) = listener.accept().await {
                connections.spawn(relay(proxy, port, Arc::clone(&shared)));
            }
        });
        Ok(Self {
            url,
            state,
            _tasks: tasks,
        })
    }

    pub(crate) async fn reached(&self) -> Result<()> {
        Ok(tokio::time::timeout(SOON, self.state.reached.notified()).await?)
    }

    pub(crate) fn resume(&self) {
        self.state.verdict.send_replace(Some(true));
    }

    pub(crate) fn cut(&self) {
        self.state.verdict.send_replace(Some(false));
    }
}

fn has_any(bytes: &[u8], parts: [&[u8]; 2]) -> bool {
    parts
        .iter()
        .any(|part| bytes.windows(part.len()).any(|window| window == *part))
}

async fn relay(mut proxy: TcpStream, port: u16, state: Arc<State>) -> Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    proxy.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut is_committing = false;
    loop {
        let (mut request, mut answer) = (Vec::with_capacity(1 << 16), Vec::with_capacity(1 << 16));
        let read = tokio::select! {
            read = proxy.read_buf(&mut request) => read?,
            read = server.read_buf(&mut answer) => read?,
        };
        is_committing |= has_any(&request, LAST_STATEMENTS);
        let is_there =
            is_committing && (state.point == Point::Registered || has_any(&answer, LAST_ANSWERS));
        let mut goes_on = read > 0;
        if is_there && state.is_armed.swap(false, SeqCst) {
            state.reached.notify_one();
            goes_on = *state.verdict.subscribe().wait_for(Option::is_some).await? == Some(true);
        }
        if !goes_on {
            return Ok(());
        }
        server.write_all(&request).await?;
        proxy.write_all(&answer).await?;
    }
}
