//! Starts everything that a test of a service needs, on the database of an sqlx pool.

use std::time::Duration;

use accede_rm_agent::{
    RmAgent, RmAgentBuilder, mariadb, postgres, schema, sqlite,
    sqlx::{ConnectOptions as _, Database, MySql, Pool, Postgres, Sqlite},
};
use accede_tm_client::{GlobalTransaction, Options, TransactionClient, context::test_body};

use crate::{BoxError, LocalCoordinator};

/// How long a test waits for phase two.
const PHASE_TWO: Duration = Duration::from_secs(60);

/// PostgreSQL, MySQL or SQLite.
pub trait TestDatabase: Database {
    /// The `AtPool` for this database.
    type AtPool: Clone;

    #[doc(hidden)]
    fn add(agent: RmAgentBuilder, pool: &Pool<Self>) -> RmAgentBuilder;
    #[doc(hidden)]
    fn pool(agent: &RmAgent) -> Result<Self::AtPool, accede_rm_agent::Error>;
}

macro_rules! databases {
    ($($database:ty: $module:ident, $pool:ident;)*) => {$(
        impl TestDatabase for $database {
            type AtPool = $module::AtPool;

            fn add(agent: RmAgentBuilder, pool: &Pool<Self>) -> RmAgentBuilder {
                let options = Clone::clone(&*pool.connect_options());
                agent.$pool(TestService::<Self>::RESOURCE, $module::AtPool::builder_with(options))
            }

            fn pool(agent: &RmAgent) -> Result<Self::AtPool, accede_rm_agent::Error> {
                agent.$pool(TestService::<Self>::RESOURCE)
            }
        }
    )*};
}

databases! {
    Postgres: postgres, postgres_pool;
    MySql: mariadb, mariadb_pool;
    Sqlite: sqlite, sqlite_pool;
}

/// A [`LocalCoordinator`], an agent and a client, for the database that `#[sqlx::test]` has created.
///
/// The test's body then writes like a request without an XID.
///
/// ```no_run
/// # use accede_rm_agent::{postgres::AtPool, sqlx::{self, PgPool}};
/// # use accede_testkit::{BoxError, TestService};
/// # async fn take(_: &AtPool, _: i32) -> sqlx::Result<()> { Ok(()) }
/// # async fn test(pool: PgPool) -> Result<(), BoxError> {
/// let service = TestService::start(&pool).await?;
/// service.rollback(take(&service.pool, 3)).await??;
/// // … check the tables through `pool`
/// service.shutdown().await
/// # }
/// ```
#[non_exhaustive]
pub struct TestService<DB: TestDatabase> {
    /// The pool to give to the code under test.
    pub pool: DB::AtPool,
    /// The client for `#[global_transaction]` functions.
    pub client: TransactionClient,
    /// The agent that serves the pool.
    pub agent: RmAgent,
    /// The coordinator.
    pub coordinator: LocalCoordinator,
}

impl<DB: TestDatabase> std::fmt::Debug for TestService<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestService").finish_non_exhaustive()
    }
}

impl<DB: TestDatabase> TestService<DB> {
    /// The resource name of the database.
    pub const RESOURCE: &str = "test";

    /// Creates Accede's tables in the pool's database, and starts everything.
    ///
    /// # Errors
    /// If the tables cannot be created, or the coordinator cannot start.
    pub async fn start(pool: &Pool<DB>) -> Result<Self, BoxError> {
        Self::start_with(pool, |agent| agent).await
    }

    /// Like [`start`](Self::start), but lets you configure the agent, for example to add handlers for
    /// the database [`RESOURCE`](Self::RESOURCE).
    ///
    /// # Errors
    /// As for [`start`](Self::start).
    pub async fn start_with(
        pool: &Pool<DB>,
        configure: impl FnOnce(RmAgentBuilder) -> RmAgentBuilder,
    ) -> Result<Self, BoxError> {
        // Otherwise the test's own writes would depend on whether an earlier test has had an XID.
        test_body::declare_as_request();
        // Boxed, so that the futures of tests stay below the compiler's depth limit.
        let url = pool.connect_options().to_url_lossy();
        Box::pin(schema::create(url.as_str())).await?;
        let coordinator = Box::pin(LocalCoordinator::start()).await?;
        let agent = RmAgent::builder("test").coordinator(coordinator.url());
        let agent = Box::pin(configure(DB::add(agent, pool)).start()).await?;
        Ok(Self {
            pool: DB::pool(&agent)?,
            client: TransactionClient::builder(coordinator.url())
                .name("test")
                .build()?,
            agent,
            coordinator,
        })
    }

    /// Runs `work` in a global transaction, commits it, and waits for phase two.
    ///
    /// # Errors
    /// If the transaction does not commit. The result of `work` is returned as it is.
    pub async fn commit<T>(&self, work: impl Future<Output = T>) -> Result<T, BoxError> {
        let (transaction, value) = self.run(work).await?;
        transaction.commit().await?;
        self.settle().await.map(|()| value)
    }

    /// Runs `work` in a global transaction, rolls it back, and waits until its changes are undone.
    ///
    /// # Errors
    /// If the rollback does not finish. The result of `work` is returned as it is.
    pub async fn rollback<T>(&self, work: impl Future<Output = T>) -> Result<T, BoxError> {
        let (transaction, value) = self.run(work).await?;
        transaction.rollback("the test rolls back").await?;
        self.settle().await.map(|()| value)
    }

    async fn run<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<(GlobalTransaction, T), BoxError> {
        let transaction = self.client.begin(Options::new("test")).await?;
        let value = transaction.scope(work).await;
        Ok((transaction, value))
    }

    /// Waits until phase two of all decided transactions has finished.
    ///
    /// # Errors
    /// If a transaction is stuck, or has not finished after a minute.
    pub async fn settle(&self) -> Result<(), BoxError> {
        let settled = async {
            loop {
                match self.coordinator.left() {
                    left if left.stuck > 0 => {
                        break Err("a transaction is stuck; see the log".into());
                    }
                    left if left.unfinished == 0 => break Ok(()),
                    _ => tokio::time::sleep(Duration::from_millis(2)).await,
                }
            }
        };
        let settled = tokio::time::timeout(PHASE_TWO, settled).await;
        settled.map_err(|_| "phase two has not finished; see the log")?
    }

    /// Stops everything, so that sqlx can drop the database.
    ///
    /// # Errors
    /// The failure that stopped the coordinator earlier, if any.
    pub async fn shutdown(self) -> Result<(), BoxError> {
        self.client.shutdown().await;
        Box::pin(self.agent.shutdown()).await;
        Ok(Box::pin(self.coordinator.shutdown()).await?)
    }
}
