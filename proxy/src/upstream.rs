//! Connects a client to the database's server.

use std::{io, path::PathBuf, time::Duration};

use accede_proxy_wire::{ErrorResponse, codes, startup::TLS_REQUEST};
use accede_rm_agent::sqlx::{
    ConnectOptions as _,
    postgres::{PgConnectOptions, PgSslMode},
};
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use crate::{
    Error,
    stream::{self, Stream},
    tls,
};

pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Upstream {
    options: PgConnectOptions,
    connector: TlsConnector,
}

impl Upstream {
    pub(crate) fn new(url: &str) -> Result<Self, Error> {
        let options: PgConnectOptions =
            accede_rm_agent::proxied::read_url(url).map_err(Error::Setting)?;
        let connector = tls::connector(options.get_ssl_mode(), root_file(url).as_deref())?;
        Ok(Self { options, connector })
    }

    /// The name of the database that the proxy's agent serves.
    pub(crate) fn database(&self) -> &str {
        let named = self.options.get_database();
        named.unwrap_or_else(|| self.options.get_username())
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
        self.options.get_username()
    }

    /// That role's password, from the URL, the environment or the password file.
    pub(crate) fn password(&self) -> Vec<u8> {
        let url = self.options.to_url_lossy();
        percent_encoding::percent_decode_str(url.password().unwrap_or_default()).collect()
    }

    pub(crate) async fn connect(&self) -> Result<Stream, ErrorResponse> {
        let connected = timeout(CONNECT_TIMEOUT, self.open()).await;
        connected
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| {
                let (host, port) = (self.options.get_host(), self.options.get_port());
                tracing::warn!(host, port, %error, "cannot connect a client to the database");
                let message = format!("the proxy cannot connect to the database: {error}");
                ErrorResponse::fatal(codes::CONNECTION_FAILURE, &message)
            })
    }

    async fn open(&self) -> io::Result<Stream> {
        let (host, port) = (self.options.get_host(), self.options.get_port());
        let by_default = host.starts_with('/').then(|| PathBuf::from(host));
        if let Some(directory) = self.options.get_socket().or(by_default.as_ref()) {
            let file = directory.join(format!(".s.PGSQL.{port}"));
            return Ok(Box::new(UnixStream::connect(file).await?));
        }
        let host = host.trim_matches(['[', ']']);
        let mut plain = stream::tcp(TcpStream::connect((host, port)).await?)?;
        let mode = self.options.get_ssl_mode();
        if matches!(mode, PgSslMode::Disable | PgSslMode::Allow) {
            return Ok(plain);
        }
        plain.write_all(&TLS_REQUEST).await?;
        match plain.read_u8().await? {
            b'S' => {
                let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
                Ok(Box::new(self.connector.connect(name, plain).await?))
            }
            b'N' if matches!(mode, PgSslMode::Prefer) => Ok(plain),
            _ => Err(io::Error::other(
                "the server does not offer TLS, which sslmode in the proxy's URL requires",
            )),
        }
    }
}

/// Returns the `sslrootcert` file. sqlx reads this setting for the agent's connections, but does
/// not expose it.
fn root_file(url: &str) -> Option<PathBuf> {
    let given = url_option(url, &["sslrootcert", "ssl-root-cert", "ssl-ca"]).map(PathBuf::from);
    given.or_else(|| std::env::var_os("PGSSLROOTCERT").map(PathBuf::from))
}

/// The last value of an option in a URL, under any of its names.
pub(crate) fn url_option(url: &str, names: &[&str]) -> Option<String> {
    let url = url::Url::parse(url).ok()?;
    let given = url
        .query_pairs()
        .filter(|(name, _)| names.contains(&&**name));
    given.last().map(|(_, value)| value.into_owned())
}
