//! A relay between the proxy and the database that stops a branch's commit at a chosen point.

use std::sync::{Arc, Mutex};

use accede_proxy_wire::startup::TLS_REQUEST;
use anyhow::Result;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::{Notify, watch},
    task::JoinSet,
};

use crate::fixture::{SOON, port_and_database};

/// A part of a statement, and a part of its response.
pub(crate) type Exchange = (&'static str, &'static str);

/// The statements that end phase one, in AT and in XA.
const LAST_STATEMENTS: &[Exchange] = &[
    ("accede_capture.release()", "COMMIT\0"),
    ("PREPARE TRANSACTION", "PREPARE TRANSACTION\0"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Point {
    /// The branch is registered, and the database has not seen the statement.
    Registered,
    /// The database has run the statement, and the proxy has not seen the response.
    Committed,
}

pub(crate) struct Tripwire {
    /// The URL of the database, through the relay.
    pub(crate) url: String,
    state: Arc<State>,
    _tasks: JoinSet<()>,
}

struct State {
    /// Where to pause next.
    armed: Mutex<Option<(Point, Vec<Exchange>)>>,
    reached: Notify,
    /// Whether to resume (`true`) or to drop the connection (`false`).
    verdict: watch::Sender<Option<bool>>,
}

impl Tripwire {
    /// Starts a relay that pauses only the first commit.
    pub(crate) async fn new(url: &str, point: Point) -> Result<Self> {
        let tripwire = Self::unarmed(url).await?;
        tripwire.arm(point, LAST_STATEMENTS);
        Ok(tripwire)
    }

    pub(crate) async fn unarmed(url: &str) -> Result<Self> {
        let port = port_and_database(url)?.0;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let own_port = listener.local_addr()?.port();
        let url = url.replace(&format!(":{port}/"), &format!(":{own_port}/"));
        let state = Arc::new(State {
            armed: Mutex::new(None),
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

    /// Pauses once, at the next of these statements.
    pub(crate) fn arm(&self, point: Point, statements: &[Exchange]) {
        self.state.verdict.send_replace(None);
        *self.state.armed.lock().expect("no relay panics") = Some((point, statements.into()));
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

fn has(bytes: &[u8], part: &str) -> bool {
    bytes
        .windows(part.len())
        .any(|window| window == part.as_bytes())
}

impl State {
    /// Whether to pause before passing these bytes on. `awaited` is the response that this
    /// connection expects to one of the statements.
    fn trips(&self, request: &[u8], answer: &[u8], awaited: &mut Option<&'static str>) -> bool {
        let mut armed = self.armed.lock().expect("no relay panics");
        let Some((point, statements)) = &*armed else {
            *awaited = None;
            return false;
        };
        let sent = statements.iter().find(|(sql, _)| has(request, sql));
        *awaited = sent.map(|&(_, response)| response).or(*awaited);
        let is_there = |response| *point == Point::Registered || has(answer, response);
        awaited.take_if(|response| is_there(response)).is_some() && armed.take().is_some()
    }
}

async fn relay(mut proxy: TcpStream, port: u16, state: Arc<State>) -> Result<()> {
    let mut server = crate::tls::connect(port).await?;
    proxy.set_nodelay(true)?;
    let mut awaited = None;
    loop {
        let (mut request, mut answer) = (Vec::with_capacity(1 << 16), Vec::with_capacity(1 << 16));
        let read = tokio::select! {
            read = proxy.read_buf(&mut request) => read?,
            read = server.read_buf(&mut answer) => read?,
        };
        // The statements must stay readable here, so TLS covers only the way on to the server.
        if request == TLS_REQUEST {
            proxy.write_all(b"N").await?;
            continue;
        }
        let mut goes_on = read > 0;
        if state.trips(&request, &answer, &mut awaited) {
            state.reached.notify_one();
            goes_on = *state.verdict.subscribe().wait_for(Option::is_some).await? == Some(true);
        }
        if !goes_on {
            return Ok(());
        }
        server.write_all(&request).await?;
        server.flush().await?;
        proxy.write_all(&answer).await?;
    }
}
