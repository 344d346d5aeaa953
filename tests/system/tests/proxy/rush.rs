//! Rushes generated applications that are correct on a direct connection, with every setting of
//! Accede and of the database's locks at its default. No service retries anything.

mod application;
mod erratic;
mod service;

use std::ops::Range;

use accede_rm_agent::{AtPool, RmAgent, is_retryable, mariadb::AtPool as MariaDbPool, schema};
use accede_test_servers::{mariadb, node::query, postgres, until};
use accede_tests::setting;
use accede_tm_client::{TransactionClient, global_transaction};
use anyhow::{Context as _, Result, ensure};
use rand::{SeedableRng as _, rngs::StdRng};
use tokio::task::JoinSet;

use self::{
    application::{Application, IDS, Order, Reading, Row, TABLES},
    service::Service,
};
use crate::fixture::{Processes, Proxy};

const CLIENTS: usize = 100;
/// Orders run one after the other, and the last must start within the pool's default timeout. An order
/// with several rows takes a few times as long, so there are fewer of them.
const CLIENTS_WITH_SEVERAL_ROWS: usize = 40;
/// Orders that conflict run several times, so fewer of them take as long.
const CONFLICTING_CLIENTS: usize = 20;

#[derive(Debug, thiserror::Error)]
#[error("the card was declined")]
struct Declined;

#[global_transaction(client = client)]
async fn place(client: &TransactionClient, service: &Service, order: &Order) -> Result<()> {
    service.serve(order).await?;
    ensure!(!order.is_declined, Declined);
    Ok(())
}

#[global_transaction(client = client, retries = 10)]
async fn place_again(client: &TransactionClient, service: &Service, order: &Order) -> Result<()> {
    place(client, service, order).await
}

#[derive(Clone, Copy)]
enum Way {
    Library,
    Proxy,
}

/// A coordinator, and a database on a server of its own, whose deadlocks are counted.
struct Shop {
    processes: Processes,
    url: String,
    server: accede_test_servers::Server,
    agents: Vec<RmAgent>,
    proxies: Vec<Proxy>,
    replicas: Vec<Service>,
    /// The orders that have committed.
    placed: Vec<Order>,
}

impl Shop {
    async fn start(server: accede_test_servers::Server, first_database: &str) -> Result<Self> {
        let first = format!("{}/{first_database}", server.base_url);
        until(async || query(&first, "CREATE DATABASE shop").await).await?;
        let url = format!("{}/shop", server.base_url);
        let mut tables = "CREATE TABLE orders (id int PRIMARY KEY);
             CREATE TABLE catalog (id int PRIMARY KEY, price int);
             INSERT INTO catalog VALUES (1, 5)"
            .to_owned();
        for table in TABLES {
            tables += &format!(
                "; CREATE TABLE {table} (id int PRIMARY KEY, code int UNIQUE, n bigint NOT NULL);
                 INSERT INTO {table} VALUES (1, 101, 0), (2, 102, 0);
                 CREATE TABLE {table}_line (id serial PRIMARY KEY, parent int NOT NULL,
                     FOREIGN KEY (parent) REFERENCES {table} (id))"
            );
        }
        query(&url, &tables).await?;
        schema::create(&url).await?;
        Ok(Self {
            processes: Processes::start().await?,
            url,
            server,
            agents: Vec::new(),
            proxies: Vec::new(),
            replicas: Vec::new(),
            placed: Vec::new(),
        })
    }

    async fn on_postgres() -> Result<Self> {
        let server = postgres::start_with("-c fsync=off -c max_connections=200", &[]);
        Self::start(server, "postgres").await
    }

    async fn on_mariadb() -> Result<Self> {
        // With snapshot isolation, a write after a read fails on a direct connection too.
        let server = mariadb::start_with("--loose-innodb-snapshot-isolation=OFF");
        Self::start(server, "mysql").await
    }

    fn is_postgres(&self) -> bool {
        self.url.starts_with("postgres")
    }

    async fn add_replica(&mut self, way: Way, coordinator_url: String) -> Result<()> {
        let agent = RmAgent::builder("shop").coordinator(coordinator_url);
        let service = match way {
            Way::Library if self.is_postgres() => {
                let agent = agent.postgres_pool("shop", AtPool::builder(&self.url));
                let agent = agent.start().await?;
                let pool = agent.postgres_pool("shop")?;
                self.agents.push(agent);
                Service::Postgres(pool)
            }
            Way::Library => {
                let agent = agent.mariadb_pool("shop", MariaDbPool::builder(&self.url));
                let agent = agent.start().await?;
                let pool = agent.mariadb_pool("shop")?;
                self.agents.push(agent);
                Service::MariaDb(pool)
            }
            Way::Proxy => {
                let proxy = self.processes.proxy_to(&self.url, &[]).await?;
                let (host, _) = self.server.base_url.rsplit_once(':').context("no port")?;
                let url = format!("{host}:{}/shop", proxy.port);
                self.proxies.push(proxy);
                if self.is_postgres() {
                    Service::PostgresProxy(url)
                } else {
                    Service::MariaDbProxy(url)
                }
            }
        };
        self.replicas.push(service);
        Ok(())
    }

    async fn expect(&self, number: &str, expected: usize) -> Result<()> {
        let found = query(&self.url, number).await?;
        ensure!(
            found == Some(expected.try_into()?),
            "{number}: {found:?}, not {expected}"
        );
        Ok(())
    }

    /// Places all orders of an application at once, and returns the conflicts that made some fail.
    async fn rush(
        &mut self,
        seed: u64,
        clients: usize,
    ) -> Result<(Application, Vec<anyhow::Error>)> {
        let client = TransactionClient::connect(self.processes.coordinator_url.clone()).await?;
        let mut random = StdRng::seed_from_u64(seed);
        let application = Application::generate(seed, self.is_postgres(), &mut random);
        let has_retries = application.reading == Reading::WithoutLock;
        let clients = if has_retries {
            CONFLICTING_CLIENTS
        } else if application.rows.len() > 1 {
            clients.min(CLIENTS_WITH_SEVERAL_ROWS)
        } else {
            clients
        };
        let mut orders = JoinSet::new();
        for (number, service) in (0..clients).zip(self.replicas.iter().cycle()) {
            let order = application.order(seed as usize * CLIENTS + number, &mut random);
            let (client, service) = (client.clone(), service.clone());
            orders.spawn(async move {
                if has_retries {
                    place_again(&client, &service, &order).await?
                } else {
                    place(&client, &service, &order).await?
                }
                anyhow::Ok(order)
            });
        }
        let mut conflicts = Vec::new();
        for placed in orders.join_all().await {
            match placed {
                Ok(order) => self.placed.push(order),
                Err(error) if error.is::<Declined>() => {}
                Err(error) if error.downcast_ref().is_some_and(is_retryable) => {
                    conflicts.push(error);
                }
                Err(error) => return Err(error.context(format!("seed {seed}: {application:?}"))),
            }
        }
        until(async || self.expect_placed_orders().await).await?;
        Ok((application, conflicts))
    }

    async fn expect_placed_orders(&self) -> Result<()> {
        self.expect("SELECT count(*) FROM orders", self.placed.len())
            .await?;
        let rows = TABLES
            .into_iter()
            .flat_map(|table| IDS.map(|id| (table, id)));
        for row @ (table, id) in rows {
            let sold = self.placed.iter().flat_map(|order| &order.rows);
            let count = sold.filter(|sold: &&Row| **sold == row).count();
            let counter = format!("SELECT n FROM {table} WHERE id = {id}");
            self.expect(&counter, count).await?;
            let lines = format!("SELECT count(*) FROM {table}_line WHERE parent = {id}");
            self.expect(&lines, count).await?;
        }
        Ok(())
    }

    /// Adds a replica, which starts cold. Only the first collisions between replicas may fail.
    async fn rush_without_errors(&mut self, way: Way, seeds: Range<u64>) -> Result<()> {
        self.add_replica(way, self.processes.coordinator_url.clone())
            .await?;
        for seed in seeds {
            let (application, conflicts) = self.rush(seed, CLIENTS).await?;
            let allowed = application.rows.len() * (self.replicas.len() - 1);
            ensure!(
                conflicts.len() <= allowed,
                "seed {seed}: {} orders of {application:?} failed, the first with {:#}",
                conflicts.len(),
                conflicts[0]
            );
        }
        Ok(())
    }

    async fn run(mut self, way: Way) -> Result<()> {
        let applications = setting("ACCEDE_TEST_APPLICATIONS", 3);
        self.rush_without_errors(way, 0..applications).await?;
        self.rush_without_errors(way, applications..applications * 2)
            .await?;
        self.stop().await
    }

    async fn stop(mut self) -> Result<()> {
        for agent in self.agents.drain(..) {
            agent.shutdown().await;
        }
        self.proxies.clear();
        self.expect_no_deadlock().await
    }

    async fn expect_no_deadlock(self) -> Result<()> {
        let deadlocks = if self.is_postgres() {
            // A session reports its statistics at the latest when it ends.
            let end_others = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
                              WHERE datname = 'shop' AND pid <> pg_backend_pid()";
            until(async || self.expect(end_others, 0).await).await?;
            "SELECT deadlocks FROM pg_stat_database WHERE datname = 'shop'"
        } else {
            "SELECT count FROM information_schema.INNODB_METRICS WHERE name = 'lock_deadlocks'"
        };
        self.expect(deadlocks, 0).await?;
        Ok(self.server.stop()?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn library_on_postgres() -> Result<()> {
    Shop::on_postgres().await?.run(Way::Library).await
}

#[tokio::test(flavor = "multi_thread")]
async fn library_on_mariadb() -> Result<()> {
    Shop::on_mariadb().await?.run(Way::Library).await
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_on_postgres() -> Result<()> {
    let shop = Shop::on_postgres().await?;
    schema::capture(&shop.url, &[]).await?;
    shop.run(Way::Proxy).await
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_on_mariadb() -> Result<()> {
    Shop::on_mariadb().await?.run(Way::Proxy).await
}

/// Orders may then fail, but the sums stay exact.
#[tokio::test(flavor = "multi_thread")]
async fn turns_that_are_granted_or_dropped_at_random_never_make_data_wrong() -> Result<()> {
    let mut shop = Shop::on_postgres().await?;
    let url = erratic::start(&shop.processes.coordinator_url).await?;
    shop.add_replica(Way::Library, url).await?;
    for seed in 0..3 {
        shop.rush(seed, CONFLICTING_CLIENTS).await?;
    }
    ensure!(!shop.placed.is_empty(), "no order has committed");
    shop.stop().await
}
