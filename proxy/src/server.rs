//! A proxy for all databases of one server, as `accede dev` runs it.
//!
//! Its databases come and go, and begin without an agent. The proxy tells its owner what each
//! client is about to do, and holds the statement back until the owner has prepared for it.

pub(crate) mod events;
mod tap;

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
};

use accede_proxy_wire::{
    ErrorResponse,
    postgres::{
        codes,
        startup::{self, Startup},
    },
};
use accede_rm_agent::{AtPool, proxied::development::detached_pool};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_util::task::TaskTracker;

pub use self::events::Event;
use self::tap::Tap;
pub use crate::mysql::server::MySqlServerProxy;
use crate::{
    Address, Config, Error, HeldConfig,
    limits::PIPE_BYTES,
    listener::Listener,
    postgres::{Shared, connection},
    stream::Stream,
};

/// What a client is about to do. The client waits for the reply.
#[derive(Debug)]
pub struct Notice {
    /// The database that the event concerns, which need not be the client's own.
    pub database: String,
    /// What the client is about to do.
    pub event: Event,
    /// The client gets an error as its message. On PostgreSQL, it also loses its connection.
    pub reply: oneshot::Sender<Result<(), String>>,
}

impl Notice {
    /// Tells the proxy's owner of an event, and waits for the reply.
    pub(crate) async fn send(
        owner: &mpsc::UnboundedSender<Self>,
        database: &str,
        event: Event,
    ) -> Result<(), String> {
        let (reply, replied) = oneshot::channel();
        // If the owner is gone, the reply is dropped.
        let _ = owner.send(Self {
            database: database.to_owned(),
            event,
            reply,
        });
        let stopping = || Err("the proxy is stopping".to_owned());
        replied.await.unwrap_or_else(|_| stopping())
    }
}

/// A running proxy for all databases of one server. It runs until the process exits.
pub struct ServerProxy {
    config: Config,
    held: Option<HeldConfig>,
    url_of: Box<dyn Fn(&str) -> String + Send + Sync>,
    /// Serves connections until they have named a database, and cancel requests.
    lobby: Arc<Shared>,
    databases: Mutex<HashMap<String, Arc<Shared>>>,
    notices: mpsc::UnboundedSender<Notice>,
}

impl std::fmt::Debug for ServerProxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerProxy").finish_non_exhaustive()
    }
}

impl ServerProxy {
    /// Starts to listen. `url_of` returns the URL of a database by its name.
    ///
    /// # Errors
    /// If a setting is invalid, or the address is in use.
    pub async fn start(
        mut config: Config,
        held: Option<HeldConfig>,
        url_of: impl Fn(&str) -> String + Send + Sync + 'static,
        notices: mpsc::UnboundedSender<Notice>,
    ) -> Result<Arc<Self>, Error> {
        let (lobby, _) = Shared::new(&config, None, detached_pool(&config.url)?).await?;
        let listener = Listener::bind(&config.listen).await?;
        config.listen = listener.address().clone();
        let proxy = Arc::new(Self {
            config,
            held,
            url_of: Box::new(url_of),
            lobby: Arc::new(lobby),
            databases: Mutex::default(),
            notices,
        });
        Arc::clone(&proxy).spawn_listener(listener);
        Ok(proxy)
    }

    /// Neither generic nor async, so that the callers of `start` do not compile the sessions again.
    fn spawn_listener(self: Arc<Self>, listener: Listener) {
        let stopping = self.lobby.clients.stopping.clone();
        let serve = move |client| Arc::clone(&self).serve(client);
        tokio::spawn(listener.serve(stopping, TaskTracker::new(), serve));
    }

    /// Where clients connect.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.config.listen
    }

    /// Lets the clients of a database run branches, with the pool of its agent.
    ///
    /// # Errors
    /// If the database is not set up for the proxy's mode.
    pub async fn attach(&self, database: &str, pool: AtPool) -> Result<(), Error> {
        let shared = self.shared(database).await?;
        shared.replace_pool(pool);
        shared.check().await?;
        shared.is_attached.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Gives up the agent's pool and the proxy's own sessions in a database. Global transactions
    /// that hold a session there roll back. Clients stay connected.
    ///
    /// # Errors
    /// If the database's URL is invalid.
    pub async fn detach(&self, database: &str) -> Result<(), Error> {
        let shared = self.shared(database).await?;
        shared.is_attached.store(false, Ordering::Relaxed);
        shared.replace_pool(detached_pool(&(self.url_of)(database))?);
        if let Some(holder) = &shared.holder {
            holder.abort().await;
            holder.close_sessions().await;
        }
        Ok(())
    }

    async fn shared(&self, database: &str) -> Result<Arc<Shared>, Error> {
        let mut databases = self.databases.lock().await;
        if let Some(shared) = databases.get(database) {
            return Ok(Arc::clone(shared));
        }
        let config = Config {
            url: (self.url_of)(database),
            ..self.config.clone()
        };
        let pool = detached_pool(&config.url)?;
        let held = self.held.clone().map(|held| HeldConfig {
            commits_last: held.commits_last || held.last_database.as_deref() == Some(database),
            ..held
        });
        // There are no other replicas, so the listener for them is dropped.
        let (mut shared, _) = Shared::new(&config, held.as_ref(), pool).await?;
        shared.clients.cancels = Arc::clone(&self.lobby.clients.cancels);
        *shared.is_attached.get_mut() = false;
        let shared = Arc::new(shared);
        databases.insert(database.to_owned(), Arc::clone(&shared));
        Ok(shared)
    }

    async fn serve(self: Arc<Self>, client: Stream) {
        let Some(mut request) = connection::start(client, &self.lobby).await else {
            return;
        };
        let packet = request.packet.clone().unwrap_or_default();
        let Ok(Startup::Login(database)) = startup::read(&packet) else {
            return request.serve(&self.lobby, false).await;
        };
        let database = String::from_utf8_lossy(database).into_owned();
        let shared = match self.shared(&database).await {
            Ok(shared) => shared,
            Err(error) => {
                request.packet = Err(refusal(&error.to_string()));
                return request.serve(&self.lobby, false).await;
            }
        };
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let client = std::mem::replace(&mut request.client, Box::new(far));
        let tap = Tap {
            database: &database,
            requires_xid: shared.requires_transaction || startup::requires_xid(&packet),
            shared: &shared,
            notices: &self.notices,
        };
        tokio::join!(request.serve(&shared, false), tap.run(client, near));
        // Without an agent, nothing else would close the catalog's session, which keeps others from
        // dropping or copying the database.
        if let Some(holder) = &shared.holder
            && !shared.is_attached.load(Ordering::Relaxed)
        {
            holder.close_sessions().await;
        }
    }
}

fn refusal(message: &str) -> ErrorResponse {
    ErrorResponse::fatal(codes::NOT_IN_PREREQUISITE_STATE, message)
}
