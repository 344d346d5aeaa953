//! The proxy's settings.

use std::{fmt, net::SocketAddr, path::PathBuf, str::FromStr};

use crate::Mode;

/// The settings of a proxy.
#[derive(Clone)]
pub struct Config {
    /// The database's URL. Clients are connected to its server with its TLS settings, but log in
    /// with their own credentials.
    pub url: String,
    /// Where clients connect.
    pub listen: Address,
    /// Where to serve `/readyz` and `/metrics`.
    pub http_listen: Option<SocketAddr>,
    /// The mode of the branches: AT or XA.
    pub mode: Mode,
    /// The PEM files of the certificate and the key that clients are shown.
    pub tls: Option<(PathBuf, PathBuf)>,
    /// Accepts clients without TLS on an address other than loopback.
    pub insecure: bool,
    /// Maximum number of clients. Further clients are refused.
    pub max_connections: usize,
}

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// An IP address and a port.
    Tcp(SocketAddr),
    /// The file of a Unix socket.
    Unix(PathBuf),
}

impl Address {
    /// Whether only this machine can connect.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            Self::Tcp(address) => address.ip().to_canonical().is_loopback(),
            Self::Unix(_) => true,
        }
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.contains('/') && !text.contains("://") && !text.ends_with('/') {
            return Ok(Self::Unix(text.into()));
        }
        text.parse().map(Self::Tcp).map_err(|_| {
            "expected an IP address and a port, such as 127.0.0.1:6543, or the file of a Unix \
             socket, such as /run/accede/.s.PGSQL.6543"
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}
