//! One client's connection in held mode.

mod batch;
mod checks;
mod claims;
mod commit;
mod control;
mod exchange;
mod held;
mod local;
mod losses;
mod messages;
mod output;
mod place;
mod reads;
mod responses;
mod row_locks;
mod simple_reads;
mod state;
mod suspend;
mod work;

use std::{collections::HashMap, sync::Arc, time::Instant};

use accede_proto::Xid;

use self::{
    batch::{Batch, Phase},
    local::Local,
    messages::Portal,
};
use super::{
    Branch, Host, Options, Pipe, Server,
    locks::SessionLocks,
    server::{Name, Parameters, Prepared},
    settings::{DEFAULT_ISOLATION, DEFAULT_READ_ONLY, Settings},
};
use crate::{
    Client, ErrorResponse, Scope, limits,
    login::Login,
    loss::Writes,
    message::{self, Header, backend, frontend},
};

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
        match error.is_fatal() {
            true => Self::Close(Some(error)),
            false => Self::Refuse(error),
        }
    }
}

type Step<T = ()> = Result<T, Stop>;

/// One of a connection's servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Own,
    Held(Xid),
    Peer(Xid),
}

impl Place {
    fn xid(self) -> Option<Xid> {
        match self {
            Self::Own => None,
            Self::Held(xid) | Self::Peer(xid) => Some(xid),
        }
    }
}

struct Servers<H: Host> {
    /// The server that gets the next message. Only this one can owe responses.
    current: Place,
    own: Server<H::Link>,
    /// Present exactly while the local transaction is open on a held session.
    turn: Option<H::Turn>,
    peer: Option<(Xid, Box<Server<H::Link>>)>,
}

impl<H: Host> Servers<H> {
    fn current(&mut self) -> &mut Server<H::Link> {
        match (self.current, &mut self.turn, &mut self.peer) {
            (Place::Own, ..) => &mut self.own,
            (Place::Held(_), Some(turn), _) => &mut turn.server,
            (Place::Peer(_), _, Some((_, peer))) => peer,
            _ => unreachable!("a server stops being the current one before it is given up"),
        }
    }

    /// The held session, if it is the current server.
    fn branch(&mut self) -> Option<&mut Branch<H::Link>> {
        let is_held = matches!(self.current, Place::Held(_));
        self.turn.as_deref_mut().filter(|_| is_held)
    }
}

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
    client: Pipe<H::Link>,
    /// How much of a statement that is too long has yet to be dropped from the client's input.
    refused_bytes: usize,
    servers: Servers<H>,
    /// The value of `accede.xid` that the client has set.
    scope: Scope,
    /// What an empty value stands for.
    default_scope: Scope,
    /// Writes without an XID are refused.
    requires_xid: bool,
    /// False from `SET accede.reads = nowait` until the next `SET accede.xid`.
    local_reads_wait: bool,
    /// The last XID that turned out to be committed.
    committed: Option<Xid>,
    local: Local,
    settings: Settings,
    /// The values that the client has been told with ParameterStatus.
    parameters: Parameters,
    statements: HashMap<Name, Arc<Prepared>>,
    /// The statements that the client has closed elsewhere, and that its own session still has.
    closed: Vec<Name>,
    portals: HashMap<Name, Portal>,
    locks: SessionLocks,
    /// The client has created a temporary table on its own session.
    has_temporary_tables: bool,
    /// The client's own session may have used a sequence since its last values were discarded.
    has_own_sequences: bool,
    /// The client has worked under an XID since it last used its own session.
    has_been_away: bool,
    /// When the client logged in, or last ended a transaction that may have locked rows on its own
    /// session. It is likely to read those rows next, so the proxy should know of that end.
    unlocked_at: Instant,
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
        let (startup, default_scope) = crate::startup::for_server(startup);
        own.pipe.output.extend_from_slice(&startup);
        own.settings = Some(0);
        Self {
            id: host.new_id(),
            unlocked_at: host.now(),
            host,
            options,
            client: Pipe::new(client),
            refused_bytes: 0,
            servers: Servers {
                current: Place::Own,
                own,
                turn: None,
                peer: None,
            },
            scope: default_scope,
            default_scope,
            requires_xid: false,
            local_reads_wait: true,
            committed: None,
            local: Local::default(),
            settings: Settings::new(&startup),
            parameters: Parameters::new(),
            statements: HashMap::new(),
            closed: Vec::new(),
            portals: HashMap::new(),
            locks: SessionLocks::default(),
            has_temporary_tables: false,
            has_own_sequences: false,
            has_been_away: false,
            batch: Batch::default(),
        }
    }

    /// Serves the client until either side disconnects, and rolls back its local transaction.
    /// Returns the client's pipe with its last output, and the error with which the proxy ends it.
    pub async fn run(mut self, client: Client) -> (Pipe<H::Link>, Option<ErrorResponse>) {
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
            error.write(&mut self.client.output);
        }
        (self.client, error)
    }

    async fn log_in(&mut self, client: Client) -> Step {
        let mut login = Login::new(client);
        loop {
            let own = &mut self.servers.own;
            if let Some((tag, body)) = message::take(&mut own.pipe.input)? {
                match tag {
                    backend::READY_FOR_QUERY => return self.read_defaults().await,
                    backend::BACKEND_KEY_DATA => self.host.set_cancel_key(&body),
                    backend::PARAMETER_STATUS => own.note_parameter(&body),
                    _ => {}
                }
                login.relay(tag, &body, &mut self.client.output)?;
                continue;
            }
            let header = Header::read(&self.client.input)?;
            if let Some(header) = header.filter(|header| header.tag == frontend::PASSWORD) {
                header.check_length(limits::HEAD_BYTES)?;
                if let Some((tag, body)) = message::take(&mut self.client.input)? {
                    message::write(&mut own.pipe.output, tag, &[&body]);
                    continue;
                }
            }
            if own.pipe.is_gone || self.client.is_gone {
                return Err(Stop::Close(None));
            }
            self.exchange(false).await?;
        }
    }

    /// Reads the settings that the role or the database may have set, and ends the login.
    async fn read_defaults(&mut self) -> Step {
        self.parameters = self.servers.own.parameters.clone();
        self.batch.phase = Phase::Serving;
        if self.options.reads_wait {
            self.tell(backend::PARAMETER_STATUS, b"accede.reads\0wait\0");
            // Some drivers hide that message, so their hooks ask for the setting.
            self.send_own("SET accede.reads = wait");
        }
        // The proxy enforces `required` itself, so it lifts the setting for a capture that may be
        // installed.
        self.send_own(format!(
            "SELECT pg_catalog.current_setting('accede.xid', true), \
             pg_catalog.current_setting('{DEFAULT_ISOLATION}'), \
             pg_catalog.current_setting('{DEFAULT_READ_ONLY}'), \
             pg_catalog.set_config('accede.xid', '', false)"
        ));
        self.sync().await?;
        if let [xid, level, read_only, _] = &self.batch.row[..] {
            self.requires_xid = xid == "required" || self.host.requires_xid();
            let settings = &mut self.settings;
            for (name, value, usual) in [
                (DEFAULT_ISOLATION, level, "read committed"),
                (DEFAULT_READ_ONLY, read_only, "off"),
            ] {
                if value != usual {
                    settings
                        .initial
                        .insert(name.to_owned(), value.clone().into());
                }
            }
            settings.values = settings.initial.clone();
        }
        self.end_batch().await
    }
}
