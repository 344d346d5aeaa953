//! The proxy for PostgreSQL, which relays sessions in AT and XA mode, or holds them.

pub(crate) mod classify;
pub(crate) mod connection;
pub(crate) mod held;
pub(crate) mod pipe;
pub(crate) mod relay;
pub(crate) mod statements;
pub(crate) mod text_cache;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use accede_rm_agent::{AtPool, proxied::Proxied};
use parking_lot::RwLock;

use self::{classify::Classifier, held::Holder};
use crate::{
    Config, Error, HeldConfig, Mode, clients::Clients, listener::Listener, upstream::Upstream,
};

/// State shared by all connections to PostgreSQL.
pub(crate) struct Shared {
    /// Only a [`server::ServerProxy`] replaces it.
    pub(crate) branches: RwLock<Arc<Proxied>>,
    /// An agent serves the database. Only a [`server::ServerProxy`] runs without one.
    pub(crate) is_attached: AtomicBool,
    pub(crate) mode: Mode,
    pub(crate) classifier: Classifier,
    /// Writes without an XID are refused.
    pub(crate) requires_transaction: bool,
    /// Present in held mode.
    pub(crate) holder: Option<Arc<Holder>>,
    pub(crate) upstream: Upstream,
    pub(crate) clients: Clients,
}

impl Shared {
    /// Returns the state, and in held mode the listener for the other replicas' proxies.
    pub(crate) async fn new(
        config: &Config,
        held: Option<&HeldConfig>,
        pool: AtPool,
    ) -> Result<(Self, Option<Listener>), Error> {
        let clients = Clients::new(config, held)?;
        let upstream = Upstream::new(&config.url)?;
        // To the agent and the coordinator, a held session is an XA branch.
        let mode = held.map_or(config.mode, |_| Mode::Xa);
        let (holder, peer_listener) = match held {
            Some(held) => Some(Holder::new(config, held, &pool).await?),
            None => None,
        }
        .unzip();
        let shared = Self {
            branches: RwLock::new(Arc::new(Proxied::new(pool, mode))),
            is_attached: AtomicBool::new(true),
            mode,
            classifier: Classifier::new(mode),
            requires_transaction: config.requires_transaction,
            holder: holder.map(Arc::new),
            upstream,
            clients,
        };
        Ok((shared, peer_listener))
    }

    /// Whether the capture sees the writes in the proxy's database.
    pub(crate) fn is_captured(&self) -> bool {
        self.mode == Mode::At && self.is_attached.load(Ordering::Relaxed)
    }

    pub(crate) fn branches(&self) -> Arc<Proxied> {
        Arc::clone(&self.branches.read())
    }

    pub(crate) fn replace_pool(&self, pool: AtPool) {
        *self.branches.write() = Arc::new(Proxied::new(pool, self.mode));
    }

    /// Checks that the database is set up for the proxy's mode.
    pub(crate) async fn check(&self) -> Result<(), accede_rm_agent::Error> {
        match &self.holder {
            Some(holder) => holder.check(self).await,
            None => self.branches().check().await,
        }
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}
