//! Connects a client to the database's server.

use std::io;

use accede_connect::{DatabaseUrl, ServerTls, TlsMode};
use accede_proxy_wire::mysql::{Error as ClientError, codes};
use tokio::time::timeout;

use crate::{Error, limits::CONNECT_TIMEOUT, stream::Stream, upstream::dial};

pub(super) struct Upstream {
    url: DatabaseUrl,
    tls: ServerTls,
}

impl Upstream {
    /// `is_local` says that only this machine can connect to the proxy.
    pub(super) fn new(url: &str, is_local: bool) -> Result<Self, Error> {
        let url: DatabaseUrl = url.parse().map_err(Error::Setting)?;
        if url.socket().is_some() && !is_local {
            return Err(Error::Setting(
                "on a Unix socket, the server may log every client in as the proxy's system user; \
                 reach the server over TCP, or listen on loopback"
                    .to_owned(),
            ));
        }
        Ok(Self {
            url,
            tls: ServerTls::default(),
        })
    }

    pub(super) fn is_unix_socket(&self) -> bool {
        self.url.socket().is_some()
    }

    /// Whether to use TLS for a client. Unless the URL decides, the connection is as secure as the
    /// client's, because `caching_sha2_password` needs both to be alike.
    pub(super) fn uses_tls(&self, is_client_secure: bool, is_offered: bool) -> io::Result<bool> {
        match self.url.tls_mode() {
            TlsMode::Disable => Ok(false),
            TlsMode::Prefer => Ok(is_client_secure && is_offered && !self.is_unix_socket()),
            _ if is_offered => Ok(true),
            _ => Err(io::Error::other(
                "the server does not offer TLS, which ssl-mode in the proxy's URL requires",
            )),
        }
    }

    pub(super) async fn connect(&self) -> io::Result<Stream> {
        timeout(CONNECT_TIMEOUT, dial(&self.url)).await?
    }

    pub(super) async fn encrypt(&self, plain: Stream) -> io::Result<Stream> {
        Ok(Box::new(self.tls.encrypt(&self.url, plain).await?))
    }

    /// Logs a failure to connect, and returns the client's error.
    pub(super) fn unreachable(&self, error: &io::Error) -> ClientError {
        let (host, port) = self.url.tcp_address();
        tracing::warn!(host, port, %error, "cannot connect a client to the database");
        let message = format!("the proxy cannot connect to the database: {error}");
        ClientError::own(codes::DATABASE_UNREACHABLE, message)
    }
}
