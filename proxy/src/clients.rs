//! What the proxies for PostgreSQL and MySQL have in common towards their clients.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::{
    Config, Error, HeldConfig, cancel::Cancels, loss::AwaitedRepeats, monitoring::Metrics,
    tls::OwnCertificate,
};

/// The message for a client above `--max-connections`.
pub(crate) const TOO_MANY: &str =
    "the proxy has reached its --max-connections; raise it, or use smaller pools";

/// The rules for admitting clients, and the state that all of them share.
pub(crate) struct Clients {
    pub(crate) certificate: Option<Arc<OwnCertificate>>,
    pub(crate) tls: Option<TlsAcceptor>,
    /// The listener is on loopback or a Unix socket.
    pub(crate) is_local: bool,
    /// Clients that do not ask for TLS are refused.
    pub(crate) requires_tls: bool,
    pub(crate) connection_permits: Semaphore,
    pub(crate) cancels: Arc<Cancels>,
    pub(crate) metrics: Metrics,
    pub(crate) repeats: AwaitedRepeats,
    pub(crate) stopping: CancellationToken,
}

impl Clients {
    pub(crate) fn new(config: &Config, held: Option<&HeldConfig>) -> Result<Self, Error> {
        let certificate = config.tls.as_ref().map(OwnCertificate::watch).transpose()?;
        let tls = certificate.clone().map(OwnCertificate::acceptor);
        let is_local = config.listen.is_local();
        let requires_tls = !is_local && !config.insecure;
        if requires_tls && tls.is_none() {
            return Err(Error::OffLoopback(config.listen.clone()));
        }
        let stopping = CancellationToken::new();
        Ok(Self {
            certificate,
            tls,
            is_local,
            requires_tls,
            connection_permits: Semaphore::new(config.max_connections),
            cancels: Arc::default(),
            metrics: Metrics::new(held),
            repeats: AwaitedRepeats::new(stopping.clone()),
            stopping,
        })
    }
}
