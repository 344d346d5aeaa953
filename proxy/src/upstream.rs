//! Connects a client to the database's server.

use std::io;

use accede_connect::{DatabaseUrl, ServerTls, TlsMode};
use accede_proxy_wire::{
    ErrorResponse,
    postgres::{codes, startup::TLS_REQUEST},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
    time::timeout,
};

use crate::{
    Error,
    limits::CONNECT_TIMEOUT,
    stream::{self, Stream},
};

pub(crate) struct Upstream {
    url: DatabaseUrl,
    tls: ServerTls,
}

impl Upstream {
    pub(crate) fn new(url: &str) -> Result<Self, Error> {
        Ok(Self {
            url: url.parse().map_err(Error::Setting)?,
            tls: ServerTls::default(),
        })
    }

    /// The name of the database that the proxy's agent serves.
    pub(crate) fn database(&self) -> &str {
        self.url.database().unwrap_or(self.url.user())
    }

    /// The error for an XID on a connection to another database of the server.
    pub(crate) fn other_database(&self) -> ErrorResponse {
        let message = format!(
            "this proxy runs global transactions only on the database {:?}; start another proxy for \
             this one",
            self.database()
        );
        ErrorResponse::new(codes::FEATURE_NOT_SUPPORTED, &message)
    }

    /// The role in the proxy's URL.
    pub(crate) fn user(&self) -> &str {
        self.url.user()
    }

    /// That role's password, from the URL, the environment or the password file.
    pub(crate) fn password(&self) -> Result<Vec<u8>, String> {
        Ok(self.url.password()?.unwrap_or_default().into_bytes())
    }

    pub(crate) async fn connect(&self) -> Result<Stream, ErrorResponse> {
        let connected = timeout(CONNECT_TIMEOUT, self.open()).await;
        connected
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| {
                let (host, port) = self.url.tcp_address();
                tracing::warn!(host, port, %error, "cannot connect a client to the database");
                let message = format!("the proxy cannot connect to the database: {error}");
                ErrorResponse::fatal(codes::CONNECTION_FAILURE, &message)
            })
    }

    async fn open(&self) -> io::Result<Stream> {
        let (mut plain, mode) = (dial(&self.url).await?, self.url.tls_mode());
        if mode == TlsMode::Disable {
            return Ok(plain);
        }
        plain.write_all(&TLS_REQUEST).await?;
        match plain.read_u8().await? {
            b'S' => Ok(Box::new(self.tls.encrypt(&self.url, plain).await?)),
            b'N' if mode == TlsMode::Prefer => Ok(plain),
            _ => Err(io::Error::other(
                "the server does not offer TLS, which sslmode in the proxy's URL requires",
            )),
        }
    }
}

/// Opens a socket to a URL's server.
pub(crate) async fn dial(url: &DatabaseUrl) -> io::Result<Stream> {
    match url.socket() {
        Some(file) => Ok(Box::new(UnixStream::connect(file).await?)),
        None => stream::tcp(TcpStream::connect(url.tcp_address()).await?),
    }
}
