//! `accede proxy`: sits between a service and PostgreSQL, MySQL or MariaDB, so that a service in
//! any language can take part in global transactions.
//!
//! **This crate is internal to the `accede` binary, and is not an API for users.** Any release may
//! change it. Services use `accede-tm-client` and `accede-rm-agent`.
//!
//! This crate does the network I/O. The protocol is in `accede-proxy-wire`, and undo records, row
//! locks and the commit rule are in `accede-rm-agent`.

mod cancel;
mod clients;
mod clock;
mod config;
mod error;
mod limits;
mod listener;
mod long_text;
mod loss;
mod monitoring;
mod mysql;
mod postgres;
#[doc(hidden)]
pub mod server;
mod sqlstate;
mod stream;
mod tls;
mod unmarked;
mod upstream;

use std::{net::SocketAddr, pin::Pin, sync::Arc};

pub use accede_proxy_wire::postgres::held::Isolation;
use accede_rm_agent::RmAgent;
pub use accede_rm_agent::proxied::Mode;
pub use config::{Address, Config, HeldConfig, MySqlConfig};
pub use error::Error;
pub use limits::DRAIN;
pub use postgres::{classify::classify, held::split};
use tokio::time::timeout;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    clients::Clients,
    limits::START_CHECK,
    listener::Listener,
    postgres::{
        Shared, connection,
        held::{self, Holder},
    },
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
            let (shared, peer_listener) =
                Shared::new(config, held, agent.postgres_pool(resource)?).await?;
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
