//! Connects a client to the database's server.

use std::{io, path::PathBuf};

use accede_proxy_wire::mysql::Error as ClientError;
use accede_rm_agent::sqlx::{
    mysql::{MySqlConnectOptions, MySqlSslMode},
    postgres::PgSslMode,
};
use rustls::pki_types::ServerName;
use tokio::{
    net::{TcpStream, UnixStream},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use crate::{
    Error,
    stream::{self, Stream},
    tls,
    upstream::{CONNECT_TIMEOUT, url_option},
};

pub(super) struct Upstream {
    options: MySqlConnectOptions,
    connector: TlsConnector,
}

impl Upstream {
    /// `is_local` says that only this machine can connect to the proxy.
    pub(super) fn new(url: &str, is_local: bool) -> Result<Self, Error> {
        let options: MySqlConnectOptions =
            accede_rm_agent::proxied::read_url(url).map_err(Error::Setting)?;
        if options.get_socket().is_some() && !is_local {
            return Err(Error::Setting(
                "on a Unix socket, the server may log every client in as the proxy's system user; \
                 reach the server over TCP, or listen on loopback"
                    .to_owned(),
            ));
        }
        let mode = match options.get_ssl_mode() {
            MySqlSslMode::Disabled | MySqlSslMode::Preferred | MySqlSslMode::Required => {
                PgSslMode::Prefer
            }
            MySqlSslMode::VerifyCa => PgSslMode::VerifyCa,
            MySqlSslMode::VerifyIdentity => PgSslMode::VerifyFull,
        };
        let root_file = url_option(url, &["sslca", "ssl-ca"]).map(PathBuf::from);
        let connector = tls::connector(mode, root_file.as_deref())?;
        Ok(Self { options, connector })
    }

    pub(super) fn is_unix_socket(&self) -> bool {
        self.options.get_socket().is_some()
    }

    /// Whether to use TLS for a client. Unless the URL decides, the connection is as secure as the
    /// client's, because `caching_sha2_password` needs both to be alike.
    pub(super) fn uses_tls(&self, is_client_secure: bool, is_offered: bool) -> io::Result<bool> {
        match self.options.get_ssl_mode() {
            MySqlSslMode::Disabled => Ok(false),
            MySqlSslMode::Preferred => Ok(is_client_secure && is_offered && !self.is_unix_socket()),
            _ if is_offered => Ok(true),
            _ => Err(io::Error::other(
                "the server does not offer TLS, which ssl-mode in the proxy's URL requires",
            )),
        }
    }

    pub(super) async fn connect(&self) -> io::Result<Stream> {
        let open = async {
            if let Some(file) = self.options.get_socket() {
                return Ok(Box::new(UnixStream::connect(file).await?) as Stream);
            }
            stream::tcp(TcpStream::connect((self.host(), self.options.get_port())).await?)
        };
        timeout(CONNECT_TIMEOUT, open).await?
    }

    pub(super) async fn encrypt(&self, plain: Stream) -> io::Result<Stream> {
        let name = ServerName::try_from(self.host().to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(self.connector.connect(name, plain).await?))
    }

    /// Logs a failure to connect, and returns the client's error.
    pub(super) fn unreachable(&self, error: &io::Error) -> ClientError {
        let (host, port) = (self.host(), self.options.get_port());
        tracing::warn!(host, port, %error, "cannot connect a client to the database");
        let message = format!("the proxy cannot connect to the database: {error}");
        ClientError::new(1429, "08S01", message)
    }

    fn host(&self) -> &str {
        self.options.get_host().trim_matches(['[', ']'])
    }
}
