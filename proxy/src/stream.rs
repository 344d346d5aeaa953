//! A common type for all kinds of connections.

use tokio::io::{AsyncRead, AsyncWrite};

/// TCP or a Unix socket, with or without TLS.
pub(crate) type Stream = Box<dyn Socket>;

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for S {}

/// Enables `TCP_NODELAY`, and keepalives to detect a peer that vanishes with a transaction open.
pub(crate) fn tcp(stream: tokio::net::TcpStream) -> std::io::Result<Stream> {
    const IDLE: std::time::Duration = std::time::Duration::from_secs(60);
    stream.set_nodelay(true)?;
    let keepalive = socket2::TcpKeepalive::new().with_time(IDLE);
    socket2::SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    Ok(Box::new(stream))
}
