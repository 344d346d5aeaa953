//! Moves bytes between a socket and its buffers without blocking.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::BytesMut;
use tokio_util::io::{poll_read_buf, poll_write_buf};

use crate::{
    limits::{LARGE_BUFFER, LARGE_READ, SMALL_READ},
    stream::Socket,
};

pub(crate) struct Pipe<S> {
    pub(crate) stream: S,
    read_size: usize,
    /// The peer has disconnected, so nothing more can be read.
    pub(crate) is_gone: bool,
    /// The TLS layer may still be buffering written bytes.
    needs_flush: bool,
}

impl<S: Socket> Pipe<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            read_size: SMALL_READ,
            is_gone: false,
            needs_flush: false,
        }
    }

    /// Reads available input. Returns true if data arrived or the peer disconnected.
    pub(crate) fn read(&mut self, context: &mut Context<'_>, input: &mut BytesMut) -> bool {
        if self.is_gone {
            return false;
        }
        release_if_large(input, LARGE_BUFFER);
        input.reserve(self.read_size);
        let Poll::Ready(read) = poll_read_buf(Pin::new(&mut self.stream), context, input) else {
            return false;
        };
        let bytes = read.unwrap_or(0);
        self.is_gone = bytes == 0;
        self.read_size = (2 * bytes).clamp(SMALL_READ, LARGE_READ);
        true
    }

    /// Writes the output, or discards it after an error. Reading continues, because a server sends
    /// its reason before it disconnects.
    pub(crate) fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        output: &mut BytesMut,
    ) -> Poll<()> {
        while !output.is_empty() {
            self.needs_flush = true;
            let written = ready!(poll_write_buf(Pin::new(&mut self.stream), context, output));
            if written.unwrap_or(0) == 0 {
                output.clear();
            }
        }
        if self.needs_flush {
            let _ = ready!(Pin::new(&mut self.stream).poll_flush(context));
            self.needs_flush = false;
            release_if_large(output, LARGE_BUFFER);
        }
        Poll::Ready(())
    }
}

/// Frees a large empty buffer, so that one large message does not permanently increase an idle
/// connection's memory.
pub(crate) fn release_if_large(buffer: &mut BytesMut, large: usize) {
    if buffer.is_empty() && buffer.try_reclaim(large) {
        *buffer = BytesMut::new();
    }
}
