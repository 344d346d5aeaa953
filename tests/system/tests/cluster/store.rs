//! The database of a cluster without disks. Each instance reaches it through a relay of its own.

use std::net::SocketAddr;

use accede_test_servers::{
    launch::Kind,
    node::{Node, query},
    postgres::{self, Bouncer},
    relay::Relay,
};
use anyhow::{Context as _, Result, ensure};

use crate::{logs::Log, world::until};

/// The password in every store's URL. The world checks that nothing shows it.
pub(crate) const PASSWORD: &str = "open-sesame";
/// How an instance begins to describe an outage.
pub(crate) const UNAVAILABLE: &str = "its database is unavailable";
const LAST_ROW: &str = "SELECT max(idx) FROM accede_log";

pub(crate) struct Store {
    log: Log,
    /// The way of each instance to the database.
    pub(crate) relays: Vec<Relay>,
    /// The superuser's URL for the server that takes the writes.
    admin: String,
    /// The address of that server, or of its pooler.
    pub(crate) address: SocketAddr,
    bouncers: Vec<Bouncer>,
    primary: Option<Node>,
    replica: Option<Node>,
}

fn address(url: &str) -> Result<SocketAddr> {
    let address = url.split(['@', '/']).nth(3);
    Ok(address.context("the URL has a host")?.parse()?)
}

impl Store {
    /// Creates a store for a test that leaves the server alone, on a shared server if there is one.
    pub(crate) async fn shared(log: Log) -> Result<Self> {
        match log {
            Log::Postgres | Log::PgBouncer => Self::at(log, postgres::database().await, None).await,
            _ => Self::own(log).await,
        }
    }

    /// Creates a store on a new server.
    pub(crate) async fn own(log: Log) -> Result<Self> {
        let kind = match log {
            Log::MariaDb => Kind::MariaDb,
            Log::MySql => Kind::MySql,
            _ => Kind::Postgres,
        };
        let primary = Node::primary(kind).await?;
        Self::at(log, primary.url(), Some(primary)).await
    }

    async fn at(log: Log, admin: String, primary: Option<Node>) -> Result<Self> {
        // Only a user without special rights is bound by `read_only`. PostgreSQL trusts any password.
        if matches!(log, Log::MariaDb | Log::MySql) {
            let user = "accede@'127.0.0.1'";
            let create = format!("CREATE USER {user} IDENTIFIED BY '{PASSWORD}'");
            query(&admin, &format!("{create}; GRANT ALL ON * TO {user}")).await?;
        }
        let mut store = Self {
            log,
            relays: Vec::new(),
            address: address(&admin)?,
            admin: String::new(),
            bouncers: Vec::new(),
            primary,
            replica: None,
        };
        store.write_to(admin).await?;
        for _ in 0..3 {
            store.relays.push(Relay::to(store.address).await?);
        }
        Ok(store)
    }

    async fn write_to(&mut self, admin: String) -> Result<()> {
        self.address = address(&admin)?;
        if self.log == Log::PgBouncer {
            // Fewer connections than the instances open, so that they must share them.
            let settings = "default_pool_size = 3\nserver_login_retry = 1";
            let bouncer = Bouncer::start(&admin, "transaction", settings).await;
            self.address = address(&bouncer.url)?;
            self.bouncers.push(bouncer);
        }
        self.admin = admin;
        Ok(())
    }

    /// The URL that this instance uses.
    pub(crate) fn url(&self, instance: u8) -> String {
        let user = match self.log {
            Log::MariaDb | Log::MySql => "mysql://accede",
            _ => "postgres://postgres",
        };
        let address = self.relays[usize::from(instance)].address;
        let database = self.admin.rsplit('/').next().unwrap();
        format!("{user}:{PASSWORD}@{address}/{database}")
    }

    /// Leads all new connections to the server that takes the writes.
    pub(crate) fn reconnect(&self) {
        for relay in &self.relays {
            relay.point_to(self.address);
        }
    }

    /// Runs statements as the superuser, on the server that takes the writes.
    pub(crate) async fn query(&self, sql: &str) -> Result<Option<i64>> {
        query(&self.admin, sql).await
    }

    pub(crate) async fn last_row(&self) -> Result<i64> {
        self.query(LAST_ROW).await?.context("the log is empty")
    }

    /// The first primary, also after a failover.
    pub(crate) fn primary(&mut self) -> &mut Node {
        self.primary.as_mut().expect("the server is the test's own")
    }

    pub(crate) fn replica(&mut self) -> &mut Node {
        self.replica.as_mut().expect("a replica was added")
    }

    /// Adds a streaming replica, and waits until it has the rows that exist now.
    pub(crate) async fn add_replica(&mut self) -> Result<()> {
        let replica = self.primary().replica().await?;
        let (url, wanted) = (replica.url(), self.last_row().await?);
        self.replica = Some(replica);
        until(async || {
            let last = query(&url, LAST_ROW).await?;
            ensure!(last >= Some(wanted), "the replica is at row {last:?}");
            Ok(())
        })
        .await
    }

    /// Promotes the replica. The instances do not reach it before [`Self::reconnect`].
    pub(crate) async fn promote(&mut self) -> Result<()> {
        self.replica().promote().await?;
        let admin = self.replica().url();
        self.write_to(admin).await
    }

    pub(crate) async fn fail_over(&mut self) -> Result<()> {
        self.promote().await?;
        self.reconnect();
        Ok(())
    }
}
