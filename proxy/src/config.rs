//! The proxy's settings.

use std::{fmt, net::SocketAddr, path::PathBuf, str::FromStr, time::Duration};

use crate::{Isolation, Mode};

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
    /// On PostgreSQL, writes without an XID are refused.
    pub requires_transaction: bool,
}

/// The additional settings of a proxy in held mode.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HeldConfig {
    /// The database commits last, without preparing.
    pub commits_last: bool,
    /// In a proxy for a whole server, the database of this name commits last.
    pub last_database: Option<String>,
    /// The maximum number of held sessions. Further global transactions wait for one.
    pub max_sessions: usize,
    /// How long a session is held at most, even if its global transaction's timeout is longer.
    pub max_hold: Duration,
    /// How long a statement waits for a lock, for a session, or for its turn on one.
    pub lock_wait: Duration,
    /// The weakest isolation level of a held session.
    pub isolation: Isolation,
    /// Reads that may precede a write wait for the undecided writers of their rows.
    pub reads_wait: bool,
    /// The settings to copy between sessions, although no statement or function names them.
    pub copied_settings: Vec<String>,
    /// Where the proxies of the service's other replicas connect.
    pub peer_listen: SocketAddr,
    /// The host and port that they dial, if that is not the bound address.
    pub peer_address: Option<String>,
}

impl Default for HeldConfig {
    fn default() -> Self {
        Self {
            commits_last: false,
            last_database: None,
            max_sessions: 50,
            max_hold: Duration::from_secs(60),
            lock_wait: Duration::from_secs(10),
            isolation: Isolation::ReadCommitted,
            reads_wait: true,
            copied_settings: Vec::new(),
            peer_listen: ([127, 0, 0, 1], 0).into(),
            peer_address: None,
        }
    }
}

/// The additional settings of a proxy for MySQL or MariaDB.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MySqlConfig {
    /// Writes without an XID are refused.
    pub requires_transaction: bool,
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
