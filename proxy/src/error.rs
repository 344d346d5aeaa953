//! Why a proxy cannot start.

use crate::Address;

/// The proxy has not started. Each message says what to change.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A URL or a file cannot be used.
    #[error("{0}")]
    Setting(String),
    /// Passwords would cross the network unencrypted.
    #[error(
        "refusing to listen on {0} without TLS, because passwords and rows would cross the network \
         unencrypted; add --tls-certificate and --tls-key, or --insecure if the network is isolated"
    )]
    OffLoopback(Address),
    /// The address cannot be bound.
    #[error("cannot listen on {address}: {source}; choose another address")]
    Listen {
        /// The address.
        address: Address,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The database is not set up.
    #[error(transparent)]
    Agent(#[from] accede_rm_agent::Error),
}
