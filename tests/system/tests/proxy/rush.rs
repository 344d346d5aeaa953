//! Rushes generated applications that are correct on a direct connection, with every setting of
//! Accede and of the database's locks at its default.

use std::time::Duration;

use accede_proto::Xid;
use accede_rm_agent::{AtPool, RmAgent, is_retryable, mariadb::AtPool as MariaDbPool, schema};
use accede_test_servers::{mariadb, node::query, postgres, until};
use accede_tests::setting;
use accede_tm_client::{Options, TransactionClient};
use anyhow::{Context as _, Result, ensure};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, raw_sql};
use tokio::task::JoinSet;

use crate::fixture::{Processes, Proxy};

const TABLES: [&str; 3] = ["account", "ledger", "stock"];
const ORDERS: usize = 30;
const READ: &str = "SELECT sum(n) FROM stock";

/// A table, and the id of one of its rows.
type Row = (&'static str, u32);

/// The rows and the habits of an application.
#[derive(Debug)]
struct Application {
    /// The order in which all transactions lock these rows.
    rows: Vec<Row>,
    /// A local transaction locks its rows first, and then writes them in the opposite order.
    locks_first: bool,
    /// It reads between its writes, and after each local transaction.
    reads: bool,
    /// An order commits locally after this many rows.
    rows_per_commit: usize,
}

impl Application {
    fn generate(seed: u64, random: &mut StdRng) -> Self {
        let mut tables = TABLES;
        tables.shuffle(random);
        let mut rows = Vec::new();
        for table in tables.into_iter().take(3 - seed as usize % 3) {
            let mut ids = [1, 2];
            ids.shuffle(random);
            let ids = ids.into_iter().take(random.random_range(1..=2));
            rows.extend(ids.map(|id| (table, id)));
        }
        Self {
            rows,
            locks_first: seed % 4 == 1,
            reads: seed.is_multiple_of(2),
            rows_per_commit: random.random_range(2..=4),
        }
    }

    /// Most orders want most of the rows.
    fn choose_rows(&self, random: &mut StdRng) -> Vec<Row> {
        let rows = self.rows.iter().copied();
        rows.filter(|_| random.random_bool(0.85)).collect()
    }

    /// The statements of one local transaction.
    fn statements(&self, rows: &[Row]) -> Vec<String> {
        let (mut statements, mut rows) = (Vec::new(), rows.to_vec());
        if self.locks_first {
            let lock =
                |(table, id): &Row| format!("SELECT n FROM {table} WHERE id = {id} FOR UPDATE");
            statements.extend(rows.iter().map(lock));
            rows.reverse();
        }
        for (table, id) in rows {
            statements.push(format!("UPDATE {table} SET n = n + 1 WHERE id = {id}"));
            statements.extend(self.reads.then(|| READ.to_owned()));
        }
        statements
    }
}

/// How a service reaches its database.
#[derive(Clone)]
enum Service {
    Postgres(AtPool),
    MariaDb(MariaDbPool),
    PostgresProxy(String),
    MariaDbProxy(String),
}

/// Runs local transactions with the library's retry.
macro_rules! in_library {
    ($pool:expr, $transactions:expr, $reads:expr) => {
        for statements in $transactions {
            let committed = $pool.run_with(statements, |tx, statements| {
                Box::pin(async move {
                    for sql in statements {
                        raw_sql(AssertSqlSafe(sql.clone()))
                            .execute(&mut *tx)
                            .await?;
                    }
                    Ok::<_, sqlx::Error>(())
                })
            });
            committed.await?;
            if $reads {
                raw_sql(READ).execute($pool).await?;
            }
        }
    };
}

/// Runs local transactions on a connection of their own, and retries them as the packages do.
macro_rules! through_proxy {
    ($connection:expr, $xid:expr, $transactions:expr, $reads:expr) => {{
        let mut connection = $connection.await?;
        let join = format!("SET accede.xid = '{}'", $xid);
        raw_sql(AssertSqlSafe(join))
            .execute(&mut connection)
            .await?;
        for statements in $transactions {
            let statements = [
                &["BEGIN".to_owned()],
                &statements[..],
                &["COMMIT".to_owned()],
            ]
            .concat();
            let (mut next, mut pause) = (0, Duration::from_millis(10));
            while let Some(sql) = statements.get(next) {
                match raw_sql(AssertSqlSafe(sql.clone()))
                    .execute(&mut connection)
                    .await
                {
                    Err(error) if is_retryable(&error) => {
                        raw_sql("ROLLBACK").execute(&mut connection).await?;
                        tokio::time::sleep(pause).await;
                        (next, pause) = (0, Duration::from_millis(500).min(pause * 2));
                    }
                    done => next += done.map(|_| 1).context(sql.clone())?,
                }
            }
            if $reads {
                raw_sql(READ).execute(&mut connection).await?;
            }
        }
    }};
}

impl Service {
    async fn order(&self, xid: Xid, transactions: &[Vec<String>], reads: bool) -> Result<()> {
        match self {
            Self::Postgres(pool) => in_library!(pool, transactions, reads),
            Self::MariaDb(pool) => in_library!(pool, transactions, reads),
            Self::PostgresProxy(url) => {
                through_proxy!(PgConnection::connect(url), xid, transactions, reads)
            }
            Self::MariaDbProxy(url) => {
                through_proxy!(MySqlConnection::connect(url), xid, transactions, reads)
            }
        }
        Ok(())
    }
}

/// A coordinator, and a database on a server of its own, whose deadlocks are counted.
struct Shop {
    processes: Processes,
    url: String,
    server: accede_test_servers::Server,
}

impl Shop {
    async fn start(server: accede_test_servers::Server, first_database: &str) -> Result<Self> {
        let first = format!("{}/{first_database}", server.base_url);
        until(async || query(&first, "CREATE DATABASE shop").await).await?;
        let url = format!("{}/shop", server.base_url);
        for table in TABLES {
            let create = format!("CREATE TABLE {table} (id int PRIMARY KEY, n bigint NOT NULL)");
            query(
                &url,
                &format!("{create}; INSERT INTO {table} VALUES (1, 0), (2, 0)"),
            )
            .await?;
        }
        query(&url, "CREATE TABLE orders (id int PRIMARY KEY)").await?;
        schema::create(&url).await?;
        Ok(Self {
            processes: Processes::start().await?,
            url,
            server,
        })
    }

    async fn on_postgres() -> Result<Self> {
        Self::start(postgres::start_with("-c fsync=off", &[]), "postgres").await
    }

    async fn on_mariadb() -> Result<Self> {
        // With snapshot isolation, a write after a read fails on a direct connection too.
        let server = mariadb::start_with("--loose-innodb-snapshot-isolation=OFF");
        Self::start(server, "mysql").await
    }

    fn agent(&self) -> accede_rm_agent::RmAgentBuilder {
        RmAgent::builder("shop").coordinator(self.processes.coordinator_url.clone())
    }

    /// Starts a proxy, and returns it with its URL.
    async fn proxy(&self) -> Result<(Proxy, String)> {
        let proxy = self.processes.proxy_to(&self.url, &[]).await?;
        let (host, _) = self.server.base_url.rsplit_once(':').context("no port")?;
        let url = format!("{host}:{}/shop", proxy.port);
        Ok((proxy, url))
    }

    async fn expect(&self, number: &str, expected: usize) -> Result<()> {
        let found = query(&self.url, number).await?;
        ensure!(
            found == Some(expected.try_into()?),
            "{number}: {found:?}, not {expected}"
        );
        Ok(())
    }

    async fn rush(&self, service: Service) -> Result<()> {
        let transactions =
            TransactionClient::connect(self.processes.coordinator_url.clone()).await?;
        let (mut sold, mut good_orders) = (Vec::new(), 0);
        for seed in 0..setting("ACCEDE_TEST_APPLICATIONS", 4) {
            let mut random = StdRng::seed_from_u64(seed);
            let application = Application::generate(seed, &mut random);
            let mut orders = JoinSet::new();
            for number in 0..ORDERS {
                let rows = application.choose_rows(&mut random);
                let parts = rows.chunks(application.rows_per_commit);
                let mut work = Vec::from_iter(parts.map(|rows| application.statements(rows)));
                let id = seed as usize * ORDERS + number;
                work.push(vec![format!("INSERT INTO orders VALUES ({id})")]);
                let is_declined = number % 10 == 1;
                if !is_declined {
                    sold.extend(rows);
                    good_orders += 1;
                }
                let order = transactions.begin(Options::new("order")).await?;
                let (service, reads) = (service.clone(), application.reads);
                orders.spawn(async move {
                    let xid = order.xid();
                    order.scope(service.order(xid, &work, reads)).await?;
                    if is_declined {
                        order.roll_back("the card was declined").await?;
                    } else {
                        order.commit().await?;
                    }
                    anyhow::Ok(xid)
                });
            }
            for xid in orders.join_all().await {
                let xid = xid.with_context(|| format!("seed {seed}: {application:?}"))?;
                self.processes.ended(xid).await?;
            }
        }
        for row @ (table, id) in TABLES
            .into_iter()
            .flat_map(|table| [(table, 1), (table, 2)])
        {
            let count = sold.iter().filter(|sold| **sold == row).count();
            self.expect(&format!("SELECT n FROM {table} WHERE id = {id}"), count)
                .await?;
        }
        self.expect("SELECT count(*) FROM orders", good_orders)
            .await
    }

    async fn expect_no_deadlock(self) -> Result<()> {
        let deadlocks = if self.url.starts_with("postgres") {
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
    let shop = Shop::on_postgres().await?;
    let agent = shop.agent().pool("shop", AtPool::builder(&shop.url));
    let agent = agent.start().await?;
    shop.rush(Service::Postgres(agent.pool("shop")?)).await?;
    agent.shutdown().await;
    shop.expect_no_deadlock().await
}

#[tokio::test(flavor = "multi_thread")]
async fn library_on_mariadb() -> Result<()> {
    let shop = Shop::on_mariadb().await?;
    let agent = shop
        .agent()
        .mariadb_pool("shop", MariaDbPool::builder(&shop.url));
    let agent = agent.start().await?;
    shop.rush(Service::MariaDb(agent.mariadb_pool("shop")?))
        .await?;
    agent.shutdown().await;
    shop.expect_no_deadlock().await
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_on_postgres() -> Result<()> {
    let shop = Shop::on_postgres().await?;
    schema::capture(&shop.url, &[]).await?;
    let (proxy, url) = shop.proxy().await?;
    shop.rush(Service::PostgresProxy(url)).await?;
    drop(proxy);
    shop.expect_no_deadlock().await
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_on_mariadb() -> Result<()> {
    let shop = Shop::on_mariadb().await?;
    let (_proxy, url) = shop.proxy().await?;
    shop.rush(Service::MariaDbProxy(url)).await?;
    shop.expect_no_deadlock().await
}
