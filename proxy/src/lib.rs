//! `accede proxy`: sits between a service and PostgreSQL, MySQL or MariaDB, so that a service in
//! any language can take part in global transactions.
//!
//! **This crate is internal to the `accede` binary, and is not an API for users.** Any release may
//! change it. Services use `accede-tm-client` and `accede-rm-agent`.
//!
//! This crate does the network I/O. The protocol is in `accede-proxy-wire`, and undo records, row
//! locks and the commit rule are in `accede-rm-agent`.

mod cancel;
mod classify;
mod clients;
mod clock;
mod config;
mod connection;
mod error;
mod held;
mod limits;
mod listener;
mod long_text;
mod loss;
mod monitoring;
mod mysql;
mod pipe;
mod relay;
#[doc(hidden)]
pub mod server;
mod sqlstate;
mod statements;
mod stream;
mod text_cache;
mod tls;
mod unmarked;
mod upstream;

use std::{
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

pub use accede_proxy_wire::held::Isolation;
pub use accede_rm_agent::proxied::Mode;
use accede_rm_agent::{AtPool, RmAgent, proxied::Proxied};
pub use classify::classify;
pub use config::{Address, Config, HeldConfig, MySqlConfig};
pub use error::Error;
pub use held::split;
pub use limits::DRAIN;
use parking_lot::RwLock;
use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    classify::Classifier, clients::Clients, held::Holder, limits::START_CHECK, listener::Listener,
    upstream::Upstream,
};

/// A running proxy.
#[derive(Debug)]
pub struct Proxy {
    backend: Backend,
    agent: RmAgent,
    tasks: TaskTracker,
    /// Stops the HTTP listener, which keeps running until the proxy has shut down, so that health
    /// checks can see the shutdown.
    stopped: CancellationToken,
    address: Address,
    http_address: Option<SocketAddr>,
}

/// The part of a proxy that depends on the kind of database.
#[derive(Clone)]
enum Backend {
    Postgres(Arc<Shared>),
    MySql(Arc<mysql::Shared>),
}

impl Backend {
    fn clients(&self) -> &Clients {
        match self {
            Self::Postgres(shared) => &shared.clients,
            Self::MySql(shared) => &shared.clients,
        }
    }

    fn holder(&self) -> Option<&Arc<Holder>> {
        match self {
            Self::Postgres(shared) => shared.holder.as_ref(),
            Self::MySql(_) => None,
        }
    }

    async fn check(&self) -> Result<(), accede_rm_agent::Error> {
        match self {
            Self::Postgres(shared) => shared.check().await,
            Self::MySql(shared) => shared.check().await,
        }
    }
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backend").finish_non_exhaustive()
    }
}

/// State shared by all connections to PostgreSQL.
struct Shared {
    /// Only a [`server::ServerProxy`] replaces it.
    branches: RwLock<Arc<Proxied>>,
    /// An agent serves the database. Only a [`server::ServerProxy`] runs without one.
    is_attached: AtomicBool,
    mode: Mode,
    classifier: Classifier,
    /// Writes without an XID are refused.
    requires_transaction: bool,
    /// Present in held mode.
    holder: Option<Arc<Holder>>,
    upstream: Upstream,
    clients: Clients,
}

impl Shared {
    /// Returns the state, and in held mode the listener for the other replicas' proxies.
    async fn new(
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
    fn is_captured(&self) -> bool {
        self.mode == Mode::At && self.is_attached.load(Ordering::Relaxed)
    }

    fn branches(&self) -> Arc<Proxied> {
        Arc::clone(&self.branches.read())
    }

    fn replace_pool(&self, pool: AtPool) {
        *self.branches.write() = Arc::new(Proxied::new(pool, self.mode));
    }

    /// Checks that the database is set up for the proxy's mode.
    async fn check(&self) -> Result<(), accede_rm_agent::Error> {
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

/// Boxed, because each crate that awaits an `async fn` compiles it again, with all the tasks that
/// it spawns.
type Starting<'a> = Pin<Box<dyn Future<Output = Result<Proxy, Error>> + Send + 'a>>;

impl Proxy {
    /// Starts to listen. `agent` serves the database of [`Config::url`] under the name `resource`.
    /// Neither the database nor the coordinator has to be up.
    ///
    /// # Errors
    /// If a setting is invalid, an address is in use, or the database is up but not set up.
    pub async fn start(config: &Config, agent: RmAgent, resource: &str) -> Result<Self, Error> {
        Self::start_in_mode(config, None, agent, resource).await
    }

    /// Like [`start`](Self::start), in held mode. [`Config::mode`] is ignored.
    ///
    /// # Errors
    /// Those of `start`.
    pub async fn start_held(
        config: &Config,
        held: &HeldConfig,
        agent: RmAgent,
        resource: &str,
    ) -> Result<Self, Error> {
        Self::start_in_mode(config, Some(held), agent, resource).await
    }

    fn start_in_mode<'a>(
        config: &'a Config,
        held: Option<&'a HeldConfig>,
        agent: RmAgent,
        resource: &'a str,
    ) -> Starting<'a> {
        Box::pin(async move {
            let (shared, peer_listener) = Shared::new(config, held, agent.pool(resource)?).await?;
            let shared = Arc::new(shared);
            let proxy = Self::listen(config, Backend::Postgres(Arc::clone(&shared)), agent).await?;
            if let Some(listener) = peer_listener {
                let (stopping, tasks) = (shared.clients.stopping.clone(), &proxy.tasks);
                let serve = move |peer| held::serve_peer(peer, Arc::clone(&shared));
                tasks.spawn(listener.serve(stopping, tasks.clone(), serve));
            }
            Ok(proxy)
        })
    }

    /// Like [`start`](Self::start), for MySQL and MariaDB. [`Config::mode`] is ignored, because
    /// there is only AT.
    ///
    /// # Errors
    /// Those of `start`.
    pub async fn start_mysql(
        config: &Config,
        mysql: &MySqlConfig,
        agent: RmAgent,
        resource: &str,
    ) -> Result<Self, Error> {
        let served = mysql::Served::One(agent.mariadb_pool(resource)?);
        let shared = mysql::Shared::new(config, mysql, served)?;
        Self::listen(config, Backend::MySql(Arc::new(shared)), agent).await
    }

    fn listen(config: &Config, backend: Backend, agent: RmAgent) -> Starting<'_> {
        Box::pin(async move {
            match timeout(START_CHECK, backend.check()).await {
                Ok(Ok(()) | Err(accede_rm_agent::Error::Database { .. })) | Err(_) => {}
                Ok(Err(error)) => return Err(error.into()),
            }
            let listener = Listener::bind(&config.listen).await?;
            let (tasks, stopped) = (TaskTracker::new(), CancellationToken::new());
            let http_address = match config.http_listen {
                Some(address) => {
                    Some(monitoring::serve(address, &backend, &agent, stopped.clone()).await?)
                }
                None => None,
            };
            let (address, stopping) = (
                listener.address().clone(),
                backend.clients().stopping.clone(),
            );
            match backend.clone() {
                Backend::Postgres(shared) => {
                    let serve = move |client| connection::serve(client, Arc::clone(&shared), false);
                    tasks.spawn(listener.serve(stopping, tasks.clone(), serve))
                }
                Backend::MySql(shared) => {
                    let serve = move |client| mysql::serve(client, Arc::clone(&shared));
                    tasks.spawn(listener.serve(stopping, tasks.clone(), serve))
                }
            };
            Ok(Self {
                backend,
                agent,
                tasks,
                stopped,
                address,
                http_address,
            })
        })
    }

    /// Where clients connect.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Where `/readyz` and `/metrics` are served.
    #[must_use]
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Stops accepting clients, and closes each connection when its transaction has ended. Returns
    /// how many connections were still in a transaction after [`DRAIN`]; the database rolls those
    /// back when the process exits. In held mode, the open global transactions get to finish first.
    pub async fn shutdown(self) -> usize {
        let drain = async {
            if let Some(holder) = self.backend.holder() {
                holder.drain().await;
            }
            self.backend.clients().stopping.cancel();
            self.tasks.close();
            self.tasks.wait().await;
        };
        let _ = timeout(DRAIN, drain).await;
        let left = match self.backend.holder() {
            Some(holder) if !self.backend.clients().stopping.is_cancelled() => holder.abort().await,
            _ => self.tasks.len(),
        };
        self.backend.clients().stopping.cancel();
        self.agent.shutdown().await;
        self.stopped.cancel();
        left
    }
}
