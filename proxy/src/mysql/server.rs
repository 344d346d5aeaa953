//! A proxy for all databases of one MySQL or MariaDB server, as `accede dev` runs it.
//!
//! It announces the same events as [`ServerProxy`](crate::server::ServerProxy). A session may change
//! its database, so a statement in a database counts as a login to it.

mod events;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use accede_rm_agent::{mariadb::AtPool, proxied::mysql::forget_tables};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use super::{Databases, Reply, Served, Shared, serve};
use crate::{
    Address, Config, Error, MySqlConfig,
    listener::Listener,
    server::{Event, Notice},
};

/// A running proxy for all databases of one server. It runs until the process exits.
#[derive(Debug)]
pub struct MySqlServerProxy {
    address: Address,
    databases: Arc<Announced>,
}

/// The databases of a proxy whose owner prepares each one when it is told to.
#[derive(Debug)]
struct Announced {
    pools: Mutex<HashMap<String, AtPool>>,
    /// The databases that have had a statement since they were last dropped.
    visited: Mutex<HashSet<String>>,
    notices: mpsc::UnboundedSender<Notice>,
}

impl MySqlServerProxy {
    /// Starts to listen.
    ///
    /// # Errors
    /// If a setting is invalid, or the address is in use.
    pub async fn start(
        config: &Config,
        mysql: &MySqlConfig,
        notices: mpsc::UnboundedSender<Notice>,
    ) -> Result<Self, Error> {
        let databases = Arc::new(Announced {
            pools: Mutex::default(),
            visited: Mutex::default(),
            notices,
        });
        let served = Served::Many(Arc::<Announced>::clone(&databases));
        let shared = Arc::new(Shared::new(config, mysql, served)?);
        let listener = Listener::bind(&config.listen).await?;
        let address = listener.address().clone();
        Self::spawn_listener(listener, shared);
        Ok(Self { address, databases })
    }

    /// Not async, so that the callers of `start` do not compile the sessions again.
    fn spawn_listener(listener: Listener, shared: Arc<Shared>) {
        let stopping = shared.clients.stopping.clone();
        let serve = move |client| serve(client, Arc::clone(&shared));
        tokio::spawn(listener.serve(stopping, TaskTracker::new(), serve));
    }

    /// Where clients connect.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Lets the clients of a database run branches, with the pool of its agent.
    pub fn attach(&self, database: &str, pool: AtPool) {
        self.databases.pools.lock().insert(database.into(), pool);
    }

    /// Gives up the pool of a database's agent. Clients stay connected.
    pub fn detach(&self, database: &str) {
        self.databases.pools.lock().remove(database);
    }
}

impl Announced {
    async fn visit(&self, database: &str) {
        if self.visited.lock().contains(database) {
            return;
        }
        let event = Event::LogsIn {
            requires_xid: false,
        };
        // A database that cannot be prepared still serves plain statements.
        let _ = Notice::send(&self.notices, database, event).await;
        self.visited.lock().insert(database.to_owned());
    }
}

impl Databases for Announced {
    fn pool<'a>(&'a self, database: &'a str) -> Reply<'a, AtPool> {
        Box::pin(async move {
            self.visit(database).await;
            Notice::send(&self.notices, database, Event::Joins).await?;
            let pool = self.attached(database);
            pool.ok_or_else(|| format!("the database {database:?} is being dropped"))
        })
    }

    fn attached(&self, database: &str) -> Option<AtPool> {
        self.pools.lock().get(database).cloned()
    }

    fn before<'a>(&'a self, database: Option<&'a str>, sql: &'a str) -> Reply<'a, ()> {
        Box::pin(async move {
            if let Some(database) = database {
                self.visit(database).await;
            }
            for (database, event) in events::events(sql, database) {
                Notice::send(&self.notices, &database, event).await?;
                if event == Event::NeedsAlone {
                    self.visited.lock().remove(&database);
                }
            }
            Ok(())
        })
    }

    fn after_ddl(&self) {
        self.pools.lock().values().for_each(forget_tables);
    }
}
