//! A client's commands after its login. Without an XID they are relayed, and only their first bytes
//! are looked at.

mod aborted;
mod branch;
mod losses;
mod ordinary;
mod own;
mod prepared;
mod remnants;
mod row_count;
mod search;
mod statement;
mod unmarked;

use std::collections::HashMap;

use accede_proxy_wire::{
    Scope,
    limits::MAX_STATEMENT_BYTES,
    loss::Writes,
    mysql::{
        Error, Malformed, Part, Prepared, Response, Shape, codes, command, handshake,
        packet::FULL_FRAME, status,
    },
};
use accede_rm_agent::mariadb::AtPool;
use bytes::{Buf as _, Bytes};

use self::{remnants::Remnants, row_count::RowCount, statement::Request};
use super::{
    Shared,
    failure::Failure,
    lender::Lender,
    link::{Link, Server},
    login::{self, Security},
};

/// One client and its session on the server. One command is under way at a time.
pub(super) struct Session<'a> {
    shared: &'a Shared,
    client: &'a mut Link,
    server: Server,
    security: Security,
    /// The value of `accede.xid`. Only the client's SET changes it.
    scope: Scope,
    reader: accede_rm_agent::proxied::mysql::Reader,
    own_level: Option<search::OwnLevel>,
    prepared: HashMap<u32, Prepared>,
    last_prepared: Option<u32>,
    /// Present from the first statement that needs the agent.
    lender: Option<Box<Lender>>,
    /// The pool to which the session was last lent.
    pool: Option<AtPool>,
    /// Whether the session has `ANSI_QUOTES`. `None` until its settings are checked, and again after
    /// any statement that may have changed one.
    ansi_quotes: Option<bool>,
    /// The session's database, if it has been asked for since such a statement.
    database: Option<Option<String>>,
    remnants: Remnants,
    /// The open transaction may have written outside a branch.
    has_plain_work: bool,
    /// The open transaction may have a savepoint, under any value of `accede.xid`.
    has_savepoint: bool,
    /// Why the transaction was rolled back, if the client was told only of a failed statement. What
    /// it sends next must not commit without the rest, so it fails until the client's own ROLLBACK.
    aborted: Option<Error>,
    writes: Writes,
    /// The current command is a write.
    is_writing: bool,
    row_count: RowCount,
    /// The response to SHOW WARNINGS, if the proxy has sent others after the client's latest statement.
    warnings: Vec<(Part, Bytes)>,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        shared: &'a Shared,
        client: &'a mut Link,
        (server, security): (Server, Security),
    ) -> Self {
        Self {
            shared,
            client,
            scope: server.default_scope,
            reader: Default::default(),
            own_level: None,
            server,
            security,
            prepared: HashMap::new(),
            last_prepared: None,
            lender: None,
            pool: None,
            ansi_quotes: None,
            database: None,
            remnants: Remnants::default(),
            has_plain_work: false,
            has_savepoint: false,
            aborted: None,
            writes: Writes::default(),
            is_writing: false,
            row_count: RowCount::default(),
            warnings: Vec::new(),
        }
    }

    /// Serves commands until either side leaves, or the proxy stops.
    pub(super) async fn run(&mut self) -> Result<(), Failure> {
        let mut stopping =
            std::pin::pin!(self.shared.clients.stopping.child_token().cancelled_owned());
        let mut is_stopping = false;
        loop {
            if is_stopping && !self.server.is_in_transaction().await? {
                return Ok(());
            }
            self.client.shrink();
            self.server.link.shrink();
            let first = tokio::select! {
                biased;
                () = &mut stopping, if !is_stopping => {
                    is_stopping = true;
                    continue;
                }
                first = self.client.frame() => first?,
                // The server ends an idle session, and may say why.
                last = self.server.link.frame() => {
                    self.note_server_lost().await;
                    self.client.sequence = self.server.link.sequence.wrapping_sub(1);
                    return Ok(self.client.send([last?]).await?);
                }
            };
            if self.client.sequence != 1 {
                return Err(Malformed.into());
            }
            if first[..] == [command::QUIT] {
                return Ok(());
            }
            match self.dispatch(first).await {
                Err(Failure::Statement(error)) => {
                    self.note_error(error.number, &error.message).await;
                    self.client.send([error.packet()]).await?;
                }
                result => result?,
            }
            self.is_writing = false;
            self.after_command().await?;
        }
    }

    pub(super) async fn quit(&mut self) -> std::io::Result<()> {
        self.server.start(&[command::QUIT]).await?;
        self.server.link.close().await
    }

    async fn dispatch(&mut self, first: Bytes) -> Result<(), Failure> {
        let verb = *first.first().ok_or(Malformed)?;
        if verb == command::STMT_PREPARE {
            self.last_prepared = None;
        }
        if first.len() == FULL_FRAME && self.can_stream(&first) {
            return Box::pin(self.stream(first)).await;
        }
        let whole = self
            .client
            .complete(first.clone(), MAX_STATEMENT_BYTES)
            .await?;
        if verb == command::STMT_SEND_LONG_DATA {
            return self.long_data(&first, whole).await;
        }
        let Some(request) = whole else {
            if let (command::STMT_EXECUTE, Ok((_, statement))) = (verb, self.statement_of(&first)) {
                statement.skip(&first);
            }
            let message = format!(
                "a packet is above the limit of {MAX_STATEMENT_BYTES} bytes for prepared texts, and \
                 for all statements while accede.xid is set or required; split the statement"
            );
            return Err(Error::own(codes::PACKET_TOO_LARGE, message).into());
        };
        match verb {
            command::QUERY => self.statement(&mut Request::text(request)).await,
            command::STMT_EXECUTE => self.execute(request).await,
            _ => Box::pin(self.other_command(verb, request)).await,
        }
    }

    async fn other_command(&mut self, verb: u8, request: Bytes) -> Result<(), Failure> {
        match verb {
            command::STMT_PREPARE => return self.prepare(request).await,
            command::CHANGE_USER => return self.change_user(&request).await,
            command::STMT_CLOSE | command::STMT_RESET | command::STMT_FETCH => {
                return self.on_statement(verb, &request).await;
            }
            command::RESET_CONNECTION => self.forget().await?,
            command::INIT_DB => {
                Box::pin(self.leave_branch("its database")).await?;
                self.note_origins().await?;
                self.forget_settings();
            }
            command::REFRESH | command::SHUTDOWN if self.scope != Scope::Plain => {
                let message = "this command commits implicitly; SET accede.xid = '' first";
                return Err(Error::unsupported(message).into());
            }
            _ => {}
        }
        let response = self.relay(&request, 0).await?;
        if let ([command::SET_OPTION, option, ..], None) = (&request[..], response.error) {
            self.server.accepts_several = *option == 0;
            self.server.capabilities.has_multi_statements = *option == 0;
        }
        if let ([command::PROCESS_KILL, id @ ..], None) = (&request[..], response.error) {
            self.shared.clients.cancels.cancel(id);
        }
        Ok(())
    }

    async fn change_user(&mut self, request: &[u8]) -> Result<(), Failure> {
        let has_secret = handshake::has_secret(&request[1..])?;
        self.forget().await?;
        // Pools reset a connection in this way, with the name from its URL.
        let (credentials, _) = handshake::without_local_suffix(&request[1..]);
        self.server
            .start(&[&request[..1], &credentials].concat())
            .await?;
        let both = (&mut *self.client, &mut self.server);
        login::authenticate(both, self.shared, self.security, has_secret).await?;
        Ok(())
    }

    /// Precedes a command that resets the session. The transaction is rolled back first, because
    /// that command may fail and leave it open.
    async fn forget(&mut self) -> Result<(), Failure> {
        self.judge(Writes::end).await;
        if self.has_branch() || self.aborted.is_some() {
            self.roll_back().await?;
        }
        if let Some(lender) = self.lender.take() {
            lender.close(&mut self.server).await?;
        }
        let wanted = self.server.capabilities.has_multi_statements;
        self.server.accept_several(wanted).await?;
        self.prepared.clear();
        self.remnants = Remnants::default();
        (self.reader, self.own_level) = Default::default();
        self.warnings.clear();
        self.forget_settings();
        Ok(())
    }

    fn forget_settings(&mut self) {
        (self.ansi_quotes, self.database) = (None, None);
    }

    /// Whether a packet of several frames can be passed on without reading all of it.
    fn can_stream(&mut self, first: &[u8]) -> bool {
        let is_unchecked = self.scope == Scope::Plain
            && !self.shared.requires_transaction
            && !self.has_branch()
            && self.aborted.is_none();
        is_unchecked
            && match first[0] {
                command::QUERY => true,
                command::STMT_EXECUTE | command::STMT_SEND_LONG_DATA => {
                    let statement = self.statement_of(first);
                    statement.is_ok_and(|(_, statement)| !statement.is_ahead_of_server())
                }
                _ => false,
            }
    }

    async fn stream(&mut self, mut frame: Bytes) -> Result<(), Failure> {
        let (verb, shape) = (frame[0], Shape::of(&frame).ok_or(Malformed)?);
        if verb == command::QUERY {
            let wanted = self.server.capabilities.has_multi_statements;
            self.server.accept_several(wanted).await?;
            if wanted {
                self.note_origins().await?;
            }
        } else {
            let (id, statement) = self.statement_of(&frame)?;
            frame = [&frame[..1], &id.to_le_bytes(), &frame[5..]]
                .concat()
                .into();
            if verb == command::STMT_SEND_LONG_DATA {
                statement.has_forwarded_data = true;
            } else {
                let mut earlier = statement.for_server(id, &frame)?;
                earlier.pop();
                for long_data in earlier {
                    self.server.start(&long_data).await?;
                }
            }
        }
        self.has_plain_work = true;
        self.remnants.forget_permanent_tables();
        self.forget_settings();
        self.server.link.sequence = 0;
        loop {
            // A server that refuses the packet says why before it closes the connection.
            let _ = self.server.link.send_frame(&frame).await;
            if frame.len() < FULL_FRAME {
                let (_, last) = self.relay_response(shape, 0).await?;
                return Ok(self.client.write(&last).await?);
            }
            frame = self.client.frame().await?;
        }
    }

    /// Passes a command to the server, and its response to the client, with the flags `added`.
    async fn relay(&mut self, request: &[u8], added: u16) -> Result<Response, Failure> {
        let shape = self.send_command(request).await?;
        self.relay_outcome(shape, added).await
    }

    /// Passes a command to the server, and returns the shape of its response.
    async fn send_command(&mut self, request: &[u8]) -> Result<Shape, Failure> {
        let unknown = || {
            Error::own(
                codes::UNKNOWN_COMMAND,
                "the proxy does not relay this command",
            )
        };
        let shape = Shape::of(request).ok_or_else(unknown)?;
        let wanted = self.server.capabilities.has_multi_statements;
        if self.server.accepts_several != wanted
            && request[0] == command::QUERY
            && request.contains(&b';')
        {
            self.server.accept_several(wanted).await?;
        }
        // A server that refuses the packet says why before it closes the connection.
        let _ = self.server.start(request).await;
        Ok(shape)
    }

    /// Passes a response on, and notices if its error has rolled the branch back.
    async fn relay_outcome(&mut self, shape: Shape, added: u16) -> Result<Response, Failure> {
        let (response, last) = self.relay_response(shape, added).await?;
        if let Some(number) = response.error {
            let mut recovered = Ok(());
            if self.has_branch() {
                let error = Error::new(
                    number,
                    "HY000",
                    format!("error {number} has rolled it back"),
                );
                recovered = Box::pin(self.recover(&error, true)).await.map(drop);
            }
            // A client that has the error may ask for the global commit at once.
            match recovered {
                Ok(()) => {
                    self.note_error(number, &String::from_utf8_lossy(&last))
                        .await
                }
                Err(_) => self.note_server_lost().await,
            }
            self.client.write(&last).await?;
            recovered?;
        }
        Ok(response)
    }

    /// Passes a response on as it arrives, in constant memory. If it ends with an error, its last
    /// bytes are returned instead, for the caller to send.
    async fn relay_response(
        &mut self,
        shape: Shape,
        added: u16,
    ) -> Result<(Response, Bytes), Failure> {
        let mut last = Bytes::new();
        let mut response = self.server.response(shape);
        while !response.is_done() {
            let (client, server) = (&mut *self.client, &mut self.server.link);
            let ready = response.scan(&mut server.input, &mut client.sequence, added)?;
            if response.is_done() && response.error.is_some() {
                last = server.input.split_to(ready).freeze();
            } else if ready > 0 {
                client.write(&server.input[..ready]).await?;
                server.input.advance(ready);
            } else if response.is_file_due() {
                response.awaits_file = false;
                Box::pin(self.relay_file()).await?;
            } else {
                // Closing the server's connection too ends a wait for a lock, as it would without
                // the proxy.
                tokio::select! {
                    biased;
                    filled = server.fill() => filled?,
                    filled = client.fill(), if client.input.is_empty() => filled?,
                }
            }
        }
        self.server.note(&response);
        if response
            .status
            .is_some_and(|flags| flags & status::IN_TRANSACTION == 0)
        {
            self.has_plain_work = false;
        }
        Ok((response, last))
    }

    /// Passes on the file of a LOAD DATA LOCAL, which ends with an empty packet.
    async fn relay_file(&mut self) -> Result<(), Failure> {
        let mut continues = false;
        loop {
            let frame = self.client.frame().await?;
            self.server.link.sequence = self.client.sequence.wrapping_sub(1);
            self.server.link.send_frame(&frame).await?;
            if frame.is_empty() && !continues {
                return Ok(());
            }
            continues = frame.len() == FULL_FRAME;
        }
    }
}
