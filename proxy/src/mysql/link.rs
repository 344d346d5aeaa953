//! A connection that carries MySQL's packets, and the client's session on the server.

use std::io;

use accede_proxy_wire::mysql::{
    Error, Malformed, Part, Response, Shape, answer, command,
    handshake::Capabilities,
    packet::{self, FULL_FRAME},
    status,
};
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::failure::Failure;
use crate::{
    limits::{CHUNK_BYTES, IDLE_BYTES},
    stream::Stream,
};

pub(super) struct Link {
    pub(super) stream: Stream,
    pub(super) input: BytesMut,
    /// The number of the next frame, in either direction.
    pub(super) sequence: u8,
    /// The input buffer has grown beyond [`IDLE_BYTES`].
    is_large: bool,
    /// A read has shown that the peer has disconnected.
    pub(super) is_gone: bool,
}

impl Link {
    pub(super) fn new(stream: Stream) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            sequence: 0,
            is_large: false,
            is_gone: false,
        }
    }

    /// Reads more input. Safe to cancel.
    pub(super) async fn fill(&mut self) -> io::Result<()> {
        self.input.reserve(if self.is_large {
            CHUNK_BYTES
        } else {
            IDLE_BYTES / 2
        });
        let room = self.input.capacity() - self.input.len();
        let read = self.stream.read_buf(&mut self.input).await;
        self.is_gone = !matches!(read, Ok(1..));
        match read? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => self.is_large |= count == room,
        }
        Ok(())
    }

    /// Completes when the peer has disconnected, unless it has sent much before that. Safe to cancel.
    pub(super) async fn until_gone(&mut self) {
        while self.input.len() < CHUNK_BYTES {
            if self.is_gone || self.fill().await.is_err() {
                return;
            }
        }
        std::future::pending().await
    }

    /// Frees a large buffer between commands.
    pub(super) fn shrink(&mut self) {
        if self.is_large && self.input.is_empty() {
            (self.input, self.is_large) = (BytesMut::new(), false);
        }
    }

    /// Reads one frame's payload. Safe to cancel.
    pub(super) async fn frame(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some((sequence, payload)) = packet::take_frame(&mut self.input) {
                self.sequence = sequence.wrapping_add(1);
                return Ok(payload);
            }
            self.fill().await?;
        }
    }

    /// Reads the rest of the packet that starts with `first`. Returns `None`, having discarded it,
    /// if it is longer than `limit`.
    pub(super) async fn complete(
        &mut self,
        first: Bytes,
        limit: usize,
    ) -> io::Result<Option<Bytes>> {
        if first.len() < FULL_FRAME {
            return Ok(Some(first));
        }
        let mut whole = Some(Vec::from(first));
        loop {
            let frame = self.frame().await?;
            whole = whole.filter(|whole| whole.len() + frame.len() <= limit);
            if let Some(whole) = &mut whole {
                whole.extend_from_slice(&frame);
            }
            if frame.len() < FULL_FRAME {
                return Ok(whole.map(Bytes::from));
            }
        }
    }

    pub(super) async fn send(
        &mut self,
        packets: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> io::Result<()> {
        let mut output = BytesMut::new();
        for payload in packets {
            packet::write(&mut output, &mut self.sequence, payload.as_ref());
        }
        self.write(&output).await
    }

    /// Sends one frame of a packet that is passed on frame by frame.
    pub(super) async fn send_frame(&mut self, payload: &[u8]) -> io::Result<()> {
        let mut output = BytesMut::with_capacity(packet::HEADER_BYTES + payload.len());
        packet::write_frame(&mut output, &mut self.sequence, payload);
        self.write(&output).await
    }

    pub(super) async fn write(&mut self, frames: &[u8]) -> io::Result<()> {
        self.stream.write_all(frames).await?;
        self.stream.flush().await
    }

    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.stream.shutdown().await
    }
}

/// A client's session on the server.
pub(super) struct Server {
    pub(super) link: Link,
    pub(super) connection_id: u32,
    pub(super) capabilities: Capabilities,
    /// The flags of the latest result. Unknown after an error, which may have ended the transaction.
    pub(super) status: Option<u16>,
    /// The session accepts several statements in one text now, whatever the client asked for.
    pub(super) accepts_several: bool,
    /// What an empty `accede.xid` stands for.
    pub(super) default_scope: accede_proxy_wire::Scope,
    pub(super) writer: crate::unmarked::Writer,
}

impl Server {
    /// Sends a command.
    pub(super) async fn start(&mut self, command: &[u8]) -> io::Result<()> {
        self.link.sequence = 0;
        self.link.send([command]).await
    }

    pub(super) fn response(&self, shape: Shape) -> Response {
        Response::new(shape, self.capabilities.deprecates_eof)
    }

    /// Takes the session's status from a finished response.
    pub(super) fn note(&mut self, response: &Response) {
        if response.error.is_some() || response.status.is_some() {
            self.status = response.status.map(|flags| flags & status::OF_SESSION);
        }
    }

    /// Runs one of the proxy's own commands, whose response is short.
    pub(super) async fn request(&mut self, command: &[u8]) -> Result<Vec<(Part, Bytes)>, Failure> {
        let mut response = self.response(Shape::of(command).ok_or(Malformed)?);
        self.start(command).await?;
        let mut parts = Vec::new();
        while !response.is_done() {
            let packet = self.link.frame().await?;
            let part = response.advance(&packet)?;
            response.keep(part, packet, &mut parts);
        }
        self.note(&response);
        Error::of(&parts).map_or(Ok(parts), |error| Err(error.into()))
    }

    /// Frees a prepared statement. The server does not respond.
    pub(super) async fn close_statement(&mut self, id: u32) -> io::Result<()> {
        self.start(&[&[command::STMT_CLOSE][..], &id.to_le_bytes()].concat())
            .await
    }

    /// Runs one of the proxy's own texts.
    pub(super) async fn query(&mut self, sql: &str) -> Result<Vec<(Part, Bytes)>, Failure> {
        if sql.contains(';') {
            self.accept_several(true).await?;
        }
        self.request(&query_command(sql)).await
    }

    /// Evaluates an expression in the session.
    pub(super) async fn value(&mut self, expression: &str) -> Result<Option<String>, Failure> {
        let sql = format!("SELECT CAST({expression} AS BINARY) LIMIT 1");
        let parts = self.query(&sql).await?;
        let (_, row) = parts
            .iter()
            .find(|part| part.0 == Part::Row)
            .ok_or(Malformed)?;
        let value = answer::text_values(row)?.pop().flatten();
        Ok(value.map(|value| String::from_utf8_lossy(value).into_owned()))
    }

    /// The session's status flags.
    pub(super) async fn flags(&mut self) -> Result<u16, Failure> {
        if self.status.is_none() {
            self.request(&[command::PING]).await?;
        }
        Ok(self.status.ok_or(Malformed)?)
    }

    pub(super) async fn is_in_transaction(&mut self) -> Result<bool, Failure> {
        Ok(self.flags().await? & status::IN_TRANSACTION != 0)
    }

    /// The agent needs several statements in one text, and many clients switch that off as a guard
    /// against SQL injection.
    pub(super) async fn accept_several(&mut self, wanted: bool) -> Result<(), Failure> {
        if self.accepts_several != wanted {
            self.request(&[command::SET_OPTION, u8::from(!wanted), 0])
                .await?;
            self.accepts_several = wanted;
        }
        Ok(())
    }
}

pub(super) fn query_command(sql: &str) -> Bytes {
    [&[command::QUERY], sql.as_bytes()].concat().into()
}
