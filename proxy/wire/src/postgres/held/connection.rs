//! One client's connection in held mode.
//!
//! Each field of [`Connection`] is a part that owns its state, in a file of its name. The other files
//! are the steps that involve several parts:
//!
//! | step | file |
//! |---|---|
//! | take the client's next message | [`messages`], then [`control`] or [`work`] |
//! | choose the server | [`place`], and [`held`] for the savepoint on a held session |
//! | wait for the writers of a read's rows | [`reads`], [`simple_reads`] |
//! | wait for those of the rows that a statement would miss | [`searches`], [`lookups`] |
//! | handle the server's response | [`exchange`], [`responses`] |
//! | commit a local transaction | [`commit`] |
//! | let another connection have the session | [`suspend`], [`claims`] |

mod batch;
mod checks;
mod claims;
mod client;
mod commit;
mod control;
mod exchange;
mod held;
mod local;
mod login;
mod lookups;
mod losses;
mod messages;
mod own_session;
mod pipeline;
mod place;
mod reads;
mod responses;
mod row_locks;
mod scope;
mod searches;
mod send;
mod servers;
mod simple_reads;
mod snapshots;
mod stale_reads;
mod state;
mod statements;
mod suspend;
mod work;

use self::{
    batch::Batch,
    client::Client,
    local::Local,
    own_session::OwnSession,
    scope::ClientScope,
    servers::{Place, Servers},
    stale_reads::StaleReads,
    statements::Statements,
};
use super::{Host, Options, Pipe, Server, locks::SessionLocks, settings::Settings};
use crate::{ErrorResponse, loss::Writes};

/// Why the handling of a client's message ends early.
#[derive(Debug)]
enum Stop {
    /// The client has got an error, so its messages are skipped up to its next Sync.
    Skip,
    /// The message fails with this error.
    Refuse(ErrorResponse),
    /// The connection closes, after this error if there is one.
    Close(Option<ErrorResponse>),
}

impl From<ErrorResponse> for Stop {
    fn from(error: ErrorResponse) -> Self {
        if error.is_fatal() {
            Self::Close(Some(error))
        } else {
            Self::Refuse(error)
        }
    }
}

type Step<T = ()> = Result<T, Stop>;

/// Serves one client, from the server's first message after the startup packet.
///
/// The client's messages up to a Sync, or one Query, form a *batch*. They are pipelined to the
/// server, together with the proxy's own statements, so that the first error skips all the rest.
/// The next batch begins when the server has answered this one.
pub struct Connection<'a, H: Host> {
    host: H,
    options: &'a Options,
    /// Tells the clients of a held session apart.
    id: u64,
    client: Client<H::Link>,
    servers: Servers<H>,
    own: OwnSession,
    scope: ClientScope,
    settings: Settings,
    statements: Statements,
    locks: SessionLocks,
    stale_reads: StaleReads,
    local: Local,
    batch: Batch,
}

impl<H: Host> std::fmt::Debug for Connection<'_, H> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl<'a, H: Host> Connection<'a, H> {
    /// Starts a connection whose client has sent `startup`.
    pub fn new(
        mut host: H,
        options: &'a Options,
        (client, own): (H::Link, H::Link),
        startup: &[u8],
    ) -> Self {
        let mut own = Server::new(own);
        let (startup, default_scope) = crate::postgres::startup::for_server(startup);
        own.pipe.output.extend_from_slice(&startup);
        own.settings = Some(0);
        Self {
            id: host.new_id(),
            own: OwnSession::new(host.now()),
            host,
            options,
            client: Client::new(client),
            servers: Servers::new(own),
            scope: ClientScope::new(default_scope),
            settings: Settings::new(&startup),
            statements: Statements::default(),
            locks: SessionLocks::default(),
            stale_reads: StaleReads::default(),
            local: Local::default(),
            batch: Batch::default(),
        }
    }

    /// Serves the client until either side disconnects, and rolls back its local transaction.
    /// Returns the client's pipe with its last output, and the error with which the proxy ends it.
    pub async fn run(mut self, client: crate::Client) -> (Pipe<H::Link>, Option<ErrorResponse>) {
        let mut step = self.log_in(client).await;
        while step.is_ok() {
            step = self.serve_batch().await;
        }
        let error = match step {
            Err(Stop::Close(error)) => error,
            Err(Stop::Refuse(error)) => Some(error),
            Err(Stop::Skip) | Ok(()) => None,
        };
        if let Some(error) = &error {
            self.note_error(error);
        }
        self.judge(Writes::end);
        let _ = self.leave_held().await;
        if let Some(error) = &error {
            error.write(&mut self.client.pipe.output);
        }
        (self.client.pipe, error)
    }
}
