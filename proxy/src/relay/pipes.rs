//! Reads and writes both sockets of a session concurrently, so that neither side can block the other.

use std::{
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
};

use accede_proxy_wire::{Rules, Session, limits};
use bytes::BytesMut;
use tokio::io::AsyncWrite as _;
use tokio_util::io::{poll_read_buf, poll_write_buf};

use crate::stream::Stream;

/// The minimum buffer size for one read. The size grows while reads fill the buffer.
const SMALL_READ: usize = 4 << 10;
const LARGE_READ: usize = 64 << 10;

pub(super) struct Pipes<'a> {
    client: Pipe<'a>,
    server: Pipe<'a>,
}

struct Pipe<'a> {
    stream: &'a mut Stream,
    read_size: usize,
    /// The peer has disconnected, so nothing more can be read.
    is_gone: bool,
    /// The TLS layer may still be buffering written bytes.
    needs_flush: bool,
}

impl<'a> Pipes<'a> {
    pub(super) fn new(client: &'a mut Stream, server: &'a mut Stream) -> Self {
        let pipe = |stream| Pipe {
            stream,
            read_size: SMALL_READ,
            is_gone: false,
            needs_flush: false,
        };
        Self {
            client: pipe(client),
            server: pipe(server),
        }
    }

    pub(super) fn is_client_gone(&self) -> bool {
        self.client.is_gone
    }

    pub(super) fn is_server_gone(&self) -> bool {
        self.server.is_gone
    }

    /// Writes output until there is new input or one side has disconnected.
    pub(super) async fn exchange(&mut self, session: &mut Session<impl Rules>) {
        poll_fn(|context| {
            let _ = self.poll_write(context, session);
            let (wants_client, wants_server) = (session.wants_client(), session.wants_server());
            let io = &mut session.io;
            let from_server = wants_server && self.server.read(context, &mut io.from_server);
            let from_client = wants_client && self.client.read(context, &mut io.from_client);
            match from_server || from_client {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await;
    }

    /// Writes the remaining output.
    pub(super) async fn drain(&mut self, session: &mut Session<impl Rules>) {
        poll_fn(|context| self.poll_write(context, session)).await;
    }

    fn poll_write<R>(&mut self, context: &mut Context<'_>, session: &mut Session<R>) -> Poll<()> {
        let to_server = self.server.poll_write(context, &mut session.io.to_server);
        ready!(self.client.poll_write(context, &mut session.io.to_client));
        to_server
    }
}

impl Pipe<'_> {
    /// Reads available input. Returns true if data arrived or the peer disconnected.
    fn read(&mut self, context: &mut Context<'_>, input: &mut BytesMut) -> bool {
        if self.is_gone {
            return false;
        }
        release_if_large(input);
        input.reserve(self.read_size);
        let Poll::Ready(read) = poll_read_buf(Pin::new(&mut *self.stream), context, input) else {
            return false;
        };
        let bytes = read.unwrap_or(0);
        self.is_gone = bytes == 0;
        self.read_size = (2 * bytes).clamp(SMALL_READ, LARGE_READ);
        true
    }

    /// Writes the output, or discards it after an error. Reading continues, because a server sends
    /// its reason before it disconnects.
    fn poll_write(&mut self, context: &mut Context<'_>, output: &mut BytesMut) -> Poll<()> {
        while !output.is_empty() {
            self.needs_flush = true;
            let written = ready!(poll_write_buf(Pin::new(&mut *self.stream), context, output));
            if written.unwrap_or(0) == 0 {
                output.clear();
            }
        }
        if self.needs_flush {
            let _ = ready!(Pin::new(&mut *self.stream).poll_flush(context));
            self.needs_flush = false;
            release_if_large(output);
        }
        Poll::Ready(())
    }
}

/// Frees a large empty buffer, so that one large message does not permanently increase an idle
/// connection's memory.
fn release_if_large(buffer: &mut BytesMut) {
    if buffer.is_empty() && buffer.try_reclaim(2 * limits::BUFFERED_BYTES) {
        *buffer = BytesMut::new();
    }
}
