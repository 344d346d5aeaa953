//! All databases that clients have used or `--database` has named.

use std::{
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use accede_proxy::server::Notice;
use parking_lot::Mutex;
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

use super::{
    database::{Database, Need},
    names::Names,
    server::{Common, Server},
    url::DatabaseUrl,
};
use crate::failure::Failure;

/// How often each agent's tables are checked, for changes that no client has announced.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Databases {
    pub(super) names: Arc<Names>,
    all: Mutex<Vec<Arc<Database>>>,
}

impl Databases {
    pub(super) fn new(names: Names) -> Self {
        Self {
            names: Arc::new(names),
            all: Mutex::default(),
        }
    }

    /// Starts a proxy for each server, and prepares the named databases. Returns the server of each
    /// URL.
    pub(super) async fn start(
        self: &Arc<Self>,
        urls: &[DatabaseUrl],
        mut listen: SocketAddr,
        common: &Common<'_>,
    ) -> Result<Vec<Arc<Server>>, Failure> {
        let mut servers: Vec<Arc<Server>> = Vec::new();
        for url in urls {
            let known = servers.iter().find(|one| one.urls[0].server == url.server);
            let server = match known {
                Some(server) => Arc::clone(server),
                None => {
                    let own = urls.iter().filter(|other| other.server == url.server);
                    let (sender, notices) = mpsc::unbounded_channel();
                    let server = Server::start(own.cloned().collect(), listen, common, sender);
                    let server = Arc::new(server.await?);
                    tokio::spawn(Arc::clone(self).answer(Arc::clone(&server), notices));
                    if listen.port() != 0 {
                        listen.set_port(listen.port().saturating_add(1));
                    }
                    server
                }
            };
            let database = self.get(&server, &url.name);
            database.start().await.map_err(Failure::failed)?;
            servers.push(server);
        }
        tokio::spawn(keep_refreshing(Arc::downgrade(self)));
        Ok(servers)
    }

    pub(super) fn all(&self) -> Vec<Arc<Database>> {
        self.all.lock().clone()
    }

    fn get(&self, server: &Arc<Server>, name: &str) -> Arc<Database> {
        let mut all = self.all.lock();
        let is_it = |one: &&Arc<Database>| one.name == name && Arc::ptr_eq(&one.server, server);
        all.iter().find(is_it).cloned().unwrap_or_else(|| {
            let database = Arc::new(Database::new(Arc::clone(server), name));
            all.push(Arc::clone(&database));
            database
        })
    }

    async fn answer(
        self: Arc<Self>,
        server: Arc<Server>,
        mut all: mpsc::UnboundedReceiver<Notice>,
    ) {
        while let Some(notice) = all.recv().await {
            let database = self.get(&server, &notice.database);
            // A task of its own completes the work even if the client disconnects.
            tokio::spawn(async move {
                let done = database.before(notice.event).await;
                if let Err(reason) = &done {
                    tracing::warn!("{reason}");
                }
                let _ = notice.reply.send(done);
            });
        }
    }

    /// Starts the agent of a resource again, after its database was copied. Returns whether the
    /// resource will not return, because its database or its tables were dropped.
    pub(super) async fn revive(&self, resource: &str) -> bool {
        let Some(name) = self.names.database_of(resource) else {
            return false;
        };
        for database in self.all().iter().filter(|database| database.name == name) {
            let prepared = database.prepare(Need::Agent).await;
            if prepared.is_err() || database.resource().await.as_deref() == Some(resource) {
                return false;
            }
        }
        true
    }

    pub(super) async fn close(&self) {
        let close = |database: Arc<Database>| async move { database.close().await };
        let closing: JoinSet<()> = self.all().into_iter().map(close).collect();
        closing.join_all().await;
    }
}

async fn keep_refreshing(databases: Weak<Databases>) {
    while let Some(all) = databases.upgrade().map(|databases| databases.all()) {
        for database in all {
            database.release_if_wanted().await;
            // The agent reports a database that is down, and the next client gets any other error.
            let _ = database.refresh(false).await;
        }
        sleep(REFRESH_INTERVAL).await;
    }
}
