//! A fixture with a real daemon, PostgreSQL, an agent, and a table of two products. The daemon has no
//! queues at rows, because these tests are about what holds without a turn.

use std::time::Duration;

use accede_proto::{
    Xid,
    v1::{GetTransactionRequest, operator_client::OperatorClient},
};
use accede_rm_agent::{AtPool, AtPoolBuilder, RmAgent, schema};
use accede_test_servers::postgres;
use accede_tests::{daemon::Daemon, eventually};
use accede_tm_client::TransactionClient;

/// The resource name of the database.
pub(crate) const RESOURCE: &str = "stock-db";
/// The timeout for anything that is expected to happen.
pub(crate) const SOON: Duration = Duration::from_secs(20);

/// The running daemon, database, agent and client.
pub(crate) struct Fixture {
    _daemon: Daemon,
    _folder: tempfile::TempDir,
    postgres: postgres::Postgres,
    agent: RmAgent,
    pub(crate) pool: AtPool,
    pub(crate) transactions: TransactionClient,
    pub(crate) url: String,
}

impl Fixture {
    /// Starts everything, with two products that each have a stock of 100.
    pub(crate) async fn new(
        configure: impl FnOnce(AtPoolBuilder) -> AtPoolBuilder,
    ) -> anyhow::Result<Self> {
        let folder = tempfile::tempdir()?;
        let daemon = Daemon::without_queues(&folder.path().join("data")).await?;
        let postgres = postgres::Postgres::start();
        let database = postgres.url("postgres");
        schema::create(&database).await?;
        let url = daemon.url();
        let agent = RmAgent::builder("stock")
            .coordinator(url.clone())
            .postgres_pool(RESOURCE, configure(AtPool::builder(&database)))
            .start()
            .await?;
        let pool = agent.postgres_pool(RESOURCE)?;
        sqlx::raw_sql(
            "CREATE TABLE stock (product bigint PRIMARY KEY, count bigint NOT NULL);
             INSERT INTO stock VALUES (1, 100), (2, 100)",
        )
        .execute(pool.plain())
        .await?;
        Ok(Self {
            _daemon: daemon,
            _folder: folder,
            postgres,
            agent,
            pool,
            transactions: TransactionClient::connect(url.clone()).await?,
            url,
        })
    }

    /// Waits until the transaction waits at the coordinator for row locks.
    pub(crate) async fn waits_at_the_coordinator(&self, xid: Xid) -> anyhow::Result<()> {
        let operator = OperatorClient::connect(self.url.clone()).await?;
        let get = GetTransactionRequest { xid: xid.as_u64() };
        eventually("a request waits for row locks", SOON, async || {
            let detail = operator.clone().get_transaction(get).await.ok()?;
            (!detail.into_inner().waiting.is_empty()).then_some(())
        })
        .await
    }

    /// The stock of each product.
    pub(crate) async fn counts(&self) -> Vec<i64> {
        sqlx::query_scalar("SELECT count FROM stock ORDER BY product")
            .fetch_all(self.pool.plain())
            .await
            .expect("readable")
    }

    /// Shuts down the client, the agent and the database.
    pub(crate) async fn end(self) {
        self.transactions.shutdown().await;
        self.agent.shutdown().await;
        self.pool.plain().close().await;
        self.postgres.down();
    }
}

/// Decrements a product's stock by one.
pub(crate) async fn take(
    tx: &mut accede_rm_agent::AtTransaction,
    product: i64,
) -> Result<(), sqlx::Error> {
    sqlx::query("UPDATE stock SET count = count - 1 WHERE product = $1")
        .bind(product)
        .execute(tx)
        .await
        .map(drop)
}
