//! Measures many concurrent writers on one row. Their transactions stay open for a while after the
//! local commit, as if for a second branch. Runs on PostgreSQL, which supports escrow.

use std::time::Duration;

use accede_rm_agent::{AtPool, RmAgent};
use accede_tm_client::{Options, TransactionClient};
use anyhow::Context as _;
use tokio::time::{sleep, timeout};

use super::{server::Database, store::RESOURCE};
use crate::{coordinator::Coordinator, repeat};

/// The number of concurrent writers.
pub(super) const WRITERS: u32 = 32;
/// How long a transaction stays open after its branch has committed locally.
pub(super) const OPEN_TIMES: [Duration; 2] = [Duration::ZERO, Duration::from_millis(10)];

/// Escrow bounds so wide that no writer ever has to wait because of them.
const BOUNDS: std::ops::RangeInclusive<i64> = -1_000_000_000_000..=1_000_000_000_000;
const UPDATE: &str = "UPDATE stock SET count = count - 1 WHERE product = 1";
/// How long the agent may take to connect to the coordinator.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How the row is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// One transaction at a time holds the lock.
    Exclusive,
    /// All transactions hold an escrow lock concurrently.
    Escrow,
}

impl Mode {
    /// The workload's name in the results.
    pub(super) fn workload(self) -> &'static str {
        match self {
            Self::Exclusive => "hot_exclusive",
            Self::Escrow => "hot_escrow",
        }
    }
}

/// A client and an agent whose pool locks the hot row in a given [`Mode`].
pub(super) struct HotRowClient {
    agent: RmAgent,
    pub(super) pool: AtPool,
    pub(super) transactions: TransactionClient,
}

impl HotRowClient {
    /// Connects to the database and the coordinator.
    ///
    /// # Errors
    /// Fails if either does not respond.
    pub(super) async fn open(
        database: &Database,
        coordinator: &Coordinator,
        mode: Mode,
    ) -> anyhow::Result<Self> {
        let pool = AtPool::builder(&database.url()).max_connections(WRITERS);
        let pool = match mode {
            Mode::Exclusive => pool,
            Mode::Escrow => pool.escrow_column("stock", "count", BOUNDS),
        };
        let agent = RmAgent::builder("bench-hot")
            .coordinator(&coordinator.address)
            .postgres_pool(RESOURCE, pool)
            .start()
            .await?;
        let transactions = TransactionClient::builder(&coordinator.address)
            .name("bench-hot")
            .build()?;
        let hot = Self {
            pool: agent.postgres_pool(RESOURCE)?,
            agent,
            transactions,
        };
        let ready = async {
            hot.transactions.ready().await?;
            run_transaction(&hot.pool, &hot.transactions, Duration::ZERO).await
        };
        timeout(TIMEOUT, ready)
            .await
            .context("the agent did not connect to the coordinator")??;
        Ok(hot)
    }

    /// Returns the total transactions per second of all writers.
    ///
    /// # Errors
    /// Returns the error of the first transaction that failed.
    pub(super) async fn measure(&self, open: Duration, time: Duration) -> anyhow::Result<f64> {
        // Remove the dead row versions of earlier measurements, which would slow this one down.
        sqlx::raw_sql("VACUUM stock")
            .execute(self.pool.plain())
            .await?;
        let both = (self.pool.clone(), self.transactions.clone());
        let write = move || {
            let (pool, transactions) = both.clone();
            async move { run_transaction(&pool, &transactions, open).await }
        };
        repeat::per_second(WRITERS, time, write).await
    }

    /// Ends the sessions and closes the connections.
    pub(super) async fn close(self) {
        self.transactions.shutdown().await;
        self.agent.shutdown().await;
        self.pool.plain().close().await;
    }
}

async fn run_transaction(
    pool: &AtPool,
    transactions: &TransactionClient,
    open: Duration,
) -> anyhow::Result<()> {
    let transaction = transactions.begin(Options::new("bench")).await?;
    transaction
        .scope(pool.run(|branch| {
            Box::pin(async move {
                sqlx::query(UPDATE).execute(branch).await?;
                Ok::<_, sqlx::Error>(())
            })
        }))
        .await?;
    if !open.is_zero() {
        sleep(open).await;
    }
    transaction.commit().await?;
    Ok(())
}
