//! Tests the proxy on MariaDB, or with `ACCEDE_TEST_SERVER=mysql` on MySQL.

mod answers;
mod client;
mod isolation;
mod kills;
mod login;
mod losses;
mod ordinary;
mod queues;
mod relay;
mod remnants;
mod searches;
mod skip_locked;
mod state;
mod transactions;

use accede_proto::Xid;
use accede_rm_agent::schema;
use accede_test_servers::{mariadb, until};
use anyhow::{Result, ensure};

use self::client::{Client, MULTI_STATEMENTS};
use crate::fixture::{Processes, Proxy, port_and_database};

const TABLES: &str = "
CREATE TABLE stock (product int PRIMARY KEY, count int NOT NULL);
INSERT INTO stock VALUES (1, 100), (2, 100), (3, 100);
CREATE TABLE item (id int AUTO_INCREMENT PRIMARY KEY, name varchar(5) UNIQUE, price decimal(6, 2),
    data mediumblob, seen timestamp(3) NULL);
INSERT INTO item (name, price, seen) VALUES ('a', 1.5, '2026-10-25 00:30:00.125'), ('b', NULL, NULL);
CREATE TABLE part (id int PRIMARY KEY, item int, FOREIGN KEY (item) REFERENCES item (id) ON DELETE CASCADE);
INSERT INTO part VALUES (1, 1), (2, 1)";

/// The statement that most tests run.
pub(crate) const TAKE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";

/// A coordinator, a database and a proxy.
struct Fixture {
    processes: Processes,
    url: String,
    proxy: Proxy,
}

impl std::ops::Deref for Fixture {
    type Target = Processes;

    fn deref(&self) -> &Processes {
        &self.processes
    }
}

/// Creates the tables in an empty database.
pub(crate) async fn fill(url: &str) -> Result<()> {
    let (port, database) = port_and_database(url)?;
    let mut direct = Client::connect(port, &database, MULTI_STATEMENTS).await?;
    direct.run(TABLES).await?;
    Ok(schema::create(url).await.map(drop)?)
}

impl Fixture {
    async fn new(flags: &[&str]) -> Result<Self> {
        Self::with(Processes::start().await?, flags).await
    }

    /// See [`Processes::without_queues`].
    async fn without_queues(flags: &[&str]) -> Result<Self> {
        Self::with(Processes::without_queues().await?, flags).await
    }

    async fn with(processes: Processes, flags: &[&str]) -> Result<Self> {
        let url = mariadb::database().await;
        fill(&url).await?;
        let proxy = processes.proxy_to(&url, flags).await?;
        Ok(Self {
            processes,
            url,
            proxy,
        })
    }

    /// Connects directly to the database.
    async fn direct(&self) -> Result<Client> {
        let (port, database) = port_and_database(&self.url)?;
        Client::connect(port, &database, MULTI_STATEMENTS).await
    }

    /// Connects through the proxy, with these optional capabilities.
    async fn client_with(&self, capabilities: u32) -> Result<Client> {
        Client::connect(self.proxy.port, &self.proxy.database, capabilities).await
    }

    /// Connects through the proxy, and sets `accede.xid`.
    async fn client_in(&self, value: impl std::fmt::Display) -> Result<Client> {
        let mut client = self.client_with(0).await?;
        client.set(value).await?;
        Ok(client)
    }

    /// Begins a global transaction that takes one unit of stock, and leaves it undecided.
    async fn undecided(&self) -> Result<Xid> {
        let xid = self.begin().await?;
        self.client_in(xid).await?.run(TAKE).await?;
        Ok(xid)
    }

    /// The stock count that [`TAKE`] decrements.
    async fn count(&self) -> Result<String> {
        self.direct()
            .await?
            .value("SELECT count FROM stock WHERE product = 1")
            .await
    }

    /// All rows of the tables.
    async fn rows(&self) -> Result<Vec<Vec<u8>>> {
        let all =
            "SELECT * FROM stock; SELECT * FROM item ORDER BY id; SELECT * FROM part ORDER BY id";
        Ok(self.direct().await?.run(all).await?.rows)
    }

    /// Waits until a query on the database returns this value.
    async fn until_value(&self, sql: &str, expected: &str) -> Result<()> {
        until(async || {
            let value = self.direct().await?.value(sql).await?;
            ensure!(value == expected, "{sql} returns {value}");
            Ok(())
        })
        .await
    }
}
