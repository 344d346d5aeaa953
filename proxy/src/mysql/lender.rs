//! Lends a client's session to the agent: passes sqlx's commands from a private socket to the
//! server, and keeps the response that is the client's answer.

use std::{collections::HashSet, io, path::PathBuf, pin::pin, sync::Arc};

use accede_proxy_wire::mysql::{
    Error, Malformed, Part, Response, Shape, answer, codes, command, handshake, packet,
};
use accede_rm_agent::{
    limits::COMMIT_SILENCE,
    mariadb::AtPool,
    proxied::mysql::{AnswerNotes, Loan},
    sqlx,
};
use bytes::{Bytes, BytesMut};
use tokio::{
    io::AsyncWriteExt as _,
    net::UnixListener,
    time::{sleep, timeout},
};

use super::{
    failure::{Failure, fatal},
    link::{Link, Server},
};
use crate::{
    cancel::Cancels,
    limits::{CANCEL_AFTER, MAX_RESPONSE_BYTES, MAX_RESPONSE_PACKETS},
};

/// The number of MySQL's warnings about the syntax by which the agent saves an upsert's rows.
const DEPRECATED_SYNTAX: &[u8] = b"1287";

pub(super) struct Lender {
    pub(super) loan: Loan,
    pub(super) pipe: Pipe,
}

/// The proxy's end of the private socket.
pub(super) struct Pipe {
    agent: Link,
    /// Responses that sqlx has not read yet.
    output: BytesMut,
    notes: Arc<AnswerNotes>,
    /// The ids of the statements that sqlx has prepared in the session.
    statements: HashSet<u32>,
    /// The latest response that the agent has marked as the client's answer.
    kept: Vec<(Part, Bytes)>,
    /// The response to SHOW WARNINGS right after it, because the agent's next query clears them.
    pub(super) warnings: Vec<(Part, Bytes)>,
    /// How many warnings the client's statement has caused.
    pub(super) warning_count: u16,
    /// A call on the loan was dropped midway, or its connection has closed.
    is_broken: bool,
}

impl Lender {
    pub(super) async fn connect(pool: AtPool, server: &Server) -> Result<Self, Failure> {
        let failed = |error: &dyn std::fmt::Display| {
            Error::rollback(format!("cannot open the proxy's private socket: {error}"))
        };
        let name = format!("accede-{:032x}", rand::random::<u128>());
        let path = if cfg!(target_os = "linux") {
            // An abstract name needs no writable directory, which a container may lack.
            PathBuf::from(format!("\0{name}"))
        } else {
            // Not in TMPDIR, which is long on macOS, where a socket's path has at most 103 bytes.
            PathBuf::from("/tmp").join(name)
        };
        let listener = UnixListener::bind(&path).map_err(|error| failed(&error))?;
        let accept = async { accept_agent(&listener).await.map_err(sqlx::Error::Io) };
        let loan = Loan::connect(pool, &path, server.capabilities.counts_found_rows);
        let connected = tokio::try_join!(loan, accept);
        // An abstract name has no file.
        let _ = std::fs::remove_file(&path);
        let (loan, agent) = connected.map_err(|error| failed(&error))?;
        let pipe = Pipe {
            agent,
            output: BytesMut::new(),
            notes: loan.notes(),
            statements: HashSet::new(),
            kept: Vec::new(),
            warnings: Vec::new(),
            warning_count: 0,
            is_broken: false,
        };
        Ok(Self { loan, pipe })
    }

    /// Whether the loan can go on. If not, the session's transaction must be rolled back.
    pub(super) fn is_usable(&self) -> bool {
        !self.pipe.is_broken && self.loan.is_usable()
    }

    /// Ends the loan, and frees the agent's prepared statements.
    pub(super) async fn close(self, server: &mut Server) -> io::Result<()> {
        for id in self.pipe.statements {
            server.close_statement(id).await?;
        }
        Ok(())
    }
}

async fn accept_agent(listener: &UnixListener) -> io::Result<Link> {
    loop {
        let (stream, _) = listener.accept().await?;
        // Whoever is accepted gets a session that is logged in.
        if stream.peer_cred()?.pid() != Some(std::process::id().cast_signed()) {
            continue;
        }
        let mut agent = Link::new(Box::new(stream));
        agent.send([handshake::greeting_for_agent()]).await?;
        agent.frame().await?;
        agent.send([answer::ok(0)]).await?;
        return Ok(agent);
    }
}

impl Pipe {
    /// Runs a call on the loan, and meanwhile passes its commands to the server. The server's
    /// session is idle afterward, unless the failure is fatal.
    pub(super) async fn drive<T>(
        &mut self,
        (client, server): (&mut Link, &mut Server),
        cancels: &Cancels,
        call: impl Future<Output = Result<T, sqlx::Error>>,
    ) -> Result<T, Failure> {
        let cancelable = cancels.register(&server.connection_id.to_le_bytes());
        let (mut call, mut is_canceled) = (pin!(call), false);
        self.is_broken = true;
        let result = loop {
            let first = tokio::select! {
                biased;
                result = &mut call => break result,
                first = self.next_frame() => first.map_err(|_| closed())?,
                () = cancelable.requested(), if !is_canceled => {
                    is_canceled = true;
                    continue;
                }
                // Otherwise a write would still run after its wait, and then hold its row.
                () = client.until_gone(), if !is_canceled => {
                    is_canceled = true;
                    continue;
                }
                () = async { sleep(CANCEL_AFTER).await }, if is_canceled => {
                    let message = "the statement was interrupted while it waited for the coordinator";
                    return Err(Error::own(codes::INTERRUPTED, message).into());
                }
            };
            // The call must go on meanwhile, to report a blocked branch to the coordinator.
            let mut exchange = pin!(self.exchange(server, first));
            tokio::select! {
                biased;
                exchanged = &mut exchange => exchanged?,
                result = &mut call => {
                    exchange.await?;
                    break result;
                }
            }
        };
        self.is_broken = false;
        self.agent.shrink();
        Ok(result?)
    }

    /// Takes the client's answer, and forgets its warnings.
    pub(super) fn take_kept(&mut self) -> Vec<(Part, Bytes)> {
        (self.warnings, self.warning_count) = (Vec::new(), 0);
        std::mem::take(&mut self.kept)
    }

    /// Whether sqlx has stopped in the middle of a response, which then still takes memory.
    pub(super) fn has_unread_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Safe to cancel.
    async fn next_frame(&mut self) -> io::Result<Bytes> {
        self.agent.stream.write_all_buf(&mut self.output).await?;
        self.output = BytesMut::new();
        self.agent.frame().await
    }

    /// Runs one of sqlx's commands on the server, and queues the whole response for it.
    async fn exchange(&mut self, server: &mut Server, first: Bytes) -> Result<(), Failure> {
        let request = self.agent.complete(first, usize::MAX).await;
        let request = request.ok().flatten().ok_or_else(closed)?;
        let shape = Shape::of(&request).ok_or_else(closed)?;
        match request[..] {
            [command::QUIT] => return Ok(()),
            [command::STMT_CLOSE, a, b, c, d] => {
                self.statements.remove(&u32::from_le_bytes([a, b, c, d]));
            }
            [command::QUERY, ..] if request.contains(&b';') => server.accept_several(true).await?,
            _ => {}
        }
        let is_kept = shape == Shape::Results && self.notes.take_mark();
        let mut response = server.response(shape);
        server.start(&request).await?;
        let parts = read_response(server, &mut response).await?;
        self.statements.extend(response.prepared.map(|(id, _)| id));
        let has_extended_types = server.capabilities.has_extended_types;
        for (part, payload) in &parts {
            let (output, sequence) = (&mut self.output, &mut self.agent.sequence);
            if *part == Part::Column && has_extended_types {
                packet::write(output, sequence, &answer::without_extended_type(payload)?)
            } else {
                packet::write(output, sequence, payload)
            }
        }
        if is_kept {
            self.kept = parts;
            self.keep_warnings(server, &response).await?;
        }
        Ok(())
    }

    async fn keep_warnings(
        &mut self,
        server: &mut Server,
        response: &Response,
    ) -> Result<(), Failure> {
        (self.warnings, self.warning_count) = (Vec::new(), response.warnings);
        if response.warnings == 0 || response.error.is_some() {
            return Ok(());
        }
        // The write has run, so a failure to read its warnings must not make it look failed.
        let mut warnings = match server.query("SHOW WARNINGS").await {
            Err(Failure::Statement(_)) => return Ok(()),
            warnings => warnings?,
        };
        let mut own_values = 0..self.notes.added_values();
        let mut is_own = |(part, row): &(Part, Bytes)| {
            let values = answer::text_values(row).unwrap_or_default();
            let (Part::Row, [_, Some(DEPRECATED_SYNTAX), Some(text)]) = (part, &values[..]) else {
                return false;
            };
            text.starts_with(b"Setting user variables")
                || text.starts_with(b"'VALUES function'") && own_values.next().is_some()
        };
        let own = warnings.extract_if(.., |part| is_own(part)).count();
        self.warning_count -= u16::try_from(own).unwrap_or(0).min(response.warnings);
        self.warnings = warnings;
        Ok(())
    }
}

fn closed() -> Failure {
    Error::rollback("the agent has given up the session after an error").into()
}

async fn read_response(
    server: &mut Server,
    response: &mut Response,
) -> Result<Vec<(Part, Bytes)>, Failure> {
    let (mut parts, mut bytes, mut fits) = (Vec::new(), 0, true);
    while !response.is_done() {
        let first = if response.is_between_results() {
            // KILL QUERY between two statements makes MariaDB announce a result that it never sends.
            timeout(COMMIT_SILENCE, server.link.frame())
                .await
                .map_err(|_| fatal("the database's response stopped halfway"))??
        } else {
            server.link.frame().await?
        };
        let part = response.advance(&first)?;
        if response.awaits_file {
            return Err(Malformed.into());
        }
        let whole = server.link.complete(first, MAX_RESPONSE_BYTES).await?;
        bytes += whole.as_ref().map_or(MAX_RESPONSE_BYTES, Bytes::len);
        fits &= bytes < MAX_RESPONSE_BYTES && parts.len() < MAX_RESPONSE_PACKETS;
        match whole.filter(|_| fits) {
            Some(whole) => response.keep(part, whole, &mut parts),
            None => parts = Vec::new(),
        }
    }
    server.note(response);
    if !fits {
        let message = "the statement locks or changes too many rows or bytes for one branch; split \
                       the work into several transactions";
        return Err(Error::too_large(message).into());
    }
    Ok(parts)
}
