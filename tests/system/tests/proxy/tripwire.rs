//! Stops a branch's commit at a chosen point, between the proxy and the database.

use std::{
    io,
    sync::{Arc, Mutex},
};

use accede_proxy_wire::postgres::startup::TLS_REQUEST;
use accede_test_servers::relay::{Connection, Direction, Relay, contains};
use anyhow::Result;
use tokio::{
    io::AsyncWriteExt as _,
    sync::{Notify, watch},
};

use crate::{fixture::SOON, tls};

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
    _relay: Relay,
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
        let state = Arc::new(State {
            armed: Mutex::new(None),
            reached: Notify::new(),
            verdict: watch::Sender::new(None),
        });
        let shared = Arc::clone(&state);
        let hook = move |connection| pause_when_tripped(connection, Arc::clone(&shared));
        let (url, relay) = Relay::to_database(url, hook).await?;
        Ok(Self {
            url,
            state,
            _relay: relay,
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

impl State {
    /// Whether to pause before passing these bytes on. `awaited` is the response that this
    /// connection expects to one of the statements.
    fn trips(
        &self,
        direction: Direction,
        bytes: &[u8],
        awaited: &mut Option<&'static str>,
    ) -> bool {
        let mut armed = self.armed.lock().expect("no relay panics");
        let Some((point, statements)) = &*armed else {
            *awaited = None;
            return false;
        };
        let has = |wanted, text| direction == wanted && contains(bytes, text);
        let sent = statements
            .iter()
            .find(|(sql, _)| has(Direction::Request, *sql));
        *awaited = sent.map(|&(_, response)| response).or(*awaited);
        let is_there = |response| *point == Point::Registered || has(Direction::Answer, response);
        awaited.take_if(|response| is_there(*response)).is_some() && armed.take().is_some()
    }

    /// Tells the test that the point is reached, and returns whether to resume.
    async fn pause(&self) -> bool {
        self.reached.notify_one();
        let mut verdicts = self.verdict.subscribe();
        let verdict = verdicts.wait_for(Option::is_some).await;
        verdict.is_ok_and(|verdict| *verdict == Some(true))
    }
}

async fn pause_when_tripped(mut connection: Connection, state: Arc<State>) -> io::Result<()> {
    // The statements must stay readable here, so TLS covers only the way on to the server.
    let server = tls::negotiate(connection.server).await;
    connection.server = server
        .ok()
        .flatten()
        .ok_or(io::ErrorKind::ConnectionRefused)?;
    let mut awaited = None;
    loop {
        let stops = |direction, bytes: &[u8]| {
            bytes == TLS_REQUEST || state.trips(direction, bytes, &mut awaited)
        };
        connection.forward_until(stops).await?;
        if connection.request == TLS_REQUEST {
            connection.request.clear();
            connection.client.write_all(b"N").await?;
        } else if !state.pause().await {
            return Ok(());
        }
    }
}
