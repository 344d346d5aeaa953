//! Ends a Seata client's connection so that the client reconnects.
//!
//! `seata-go` takes a clean close as final, and reconnects only after a read error. A reset gives it
//! one, even if the daemon crashes. But a concurrent write can consume the reset, and a load balancer
//! can turn it into a close, so a byte that starts no frame is sent first. Java clients ignore it.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_util::codec::{BytesCodec, FramedWrite, LengthDelimitedCodec};

use crate::limits::SEATA_FRAME_BYTES;

/// A Seata client's socket. Each write must end at a frame boundary.
pub(crate) struct Socket {
    stream: TcpStream,
    is_within_frame: bool,
}

impl Socket {
    pub(crate) fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_zero_linger()?;
        Ok(Self {
            stream,
            is_within_frame: false,
        })
    }

    pub(crate) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Relays the connection until either side ends it. Only whole frames reach the client.
    pub(crate) async fn relay(&mut self, leader: &mut TcpStream) -> io::Result<()> {
        let (mut from_client, to_client) = tokio::io::split(self);
        let (from_leader, mut to_leader) = leader.split();
        // In a Seata frame, the length field follows the magic number and the version, and counts
        // them too.
        let frames = LengthDelimitedCodec::builder()
            .length_field_offset(3)
            .num_skip(0)
            .max_frame_length(SEATA_FRAME_BYTES)
            .new_read(from_leader);
        let frames = frames.map_ok(bytes::BytesMut::freeze);
        tokio::select! {
            sent = tokio::io::copy(&mut from_client, &mut to_leader) => sent.map(drop),
            ended = frames.forward(FramedWrite::new(to_client, BytesCodec::new())) => ended,
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if !self.is_within_frame {
            // Send one byte that starts no frame, so that `seata-go` sees a read error and
            // reconnects. If this write fails, the client still gets the TCP reset.
            let _ = self.stream.try_write(&[0]);
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        frames: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, frames))?;
        self.is_within_frame = written < frames.len();
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    /// Only flushes, and never closes the connection cleanly, because `seata-go` would then not
    /// reconnect.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
