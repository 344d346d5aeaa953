//! Reads the first bytes of a connection, which tell HTTP/2 from anything else. hyper would wait for
//! them without a deadline.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use accede_log::cluster::Connection;
use bytes::{Buf as _, Bytes};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf},
    time::timeout,
};

use super::authority::AuthorityFilter;
use crate::limits::FIRST_BYTES;

const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// A connection whose first bytes have been inspected, and are replayed to its reader.
pub(crate) struct Prefaced {
    pub(crate) is_http2: bool,
    first: Bytes,
    /// The filter that repairs a malformed `:authority` header. If it is set, it holds the
    /// connection's first bytes instead of `first`.
    filter: Option<AuthorityFilter>,
    rest: Box<dyn Connection>,
}

impl Prefaced {
    /// Reads the first bytes. Returns `None` if they do not arrive in time.
    pub(crate) async fn read(mut rest: Box<dyn Connection>) -> Option<Self> {
        let mut first = Vec::with_capacity(1024);
        let read = async {
            while first.len() < HTTP2.len() && HTTP2.starts_with(&first) {
                rest.read_buf(&mut first)
                    .await
                    .ok()
                    .filter(|&bytes| bytes > 0)?;
            }
            Some(())
        };
        timeout(FIRST_BYTES, read).await.ok()??;
        Some(Self {
            is_http2: first.starts_with(HTTP2),
            first: first.into(),
            filter: None,
            rest,
        })
    }

    /// Lets HTTP/2 requests through whose `:authority` header is malformed, by replacing its value.
    /// Call this before the first read.
    pub(crate) fn with_any_authority(mut self) -> Self {
        if self.is_http2 {
            let first = std::mem::take(&mut self.first);
            self.filter = Some(AuthorityFilter::new(first.into(), HTTP2.len()));
        }
        self
    }
}

impl AsyncRead for Prefaced {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { filter, rest, .. } = &mut *self;
        if let Some(filter) = filter {
            return filter.poll_read(rest, context, buffer);
        }
        if self.first.is_empty() {
            return Pin::new(&mut self.rest).poll_read(context, buffer);
        }
        let bytes = self.first.len().min(buffer.remaining());
        buffer.put_slice(&self.first[..bytes]);
        self.first.advance(bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Prefaced {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.rest).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.rest).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.rest.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.rest).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.rest).poll_shutdown(context)
    }
}
