//! Sets up the databases in which the tests place orders.

use accede_rm_agent::{AtPool, RmAgent, RmAgentBuilder, mariadb};
use sqlx::Row as _;

use crate::one_phase::{mariadb_server, postgres_server};

/// The operations that these tests need from a pool, for each kind of database.
pub(crate) trait TestPool: Clone + Send + Sync + 'static {
    /// Creates an empty database and returns its URL.
    fn database() -> impl Future<Output = String> + Send;
    /// Adds the database at `url` to an agent.
    fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder;
    /// Returns the agent's pool for this resource.
    fn of(agent: &RmAgent, resource: &str) -> Result<Self, accede_rm_agent::Error>;
    /// Inserts a number into a table in an XA branch. Returns the id of the database session.
    fn insert(
        &self,
        table: &'static str,
        number: i64,
    ) -> impl Future<Output = Result<i64, sqlx::Error>> + Send;
    /// Returns the integers in a query's first column, or `None` if the query fails.
    fn numbers(&self, sql: &'static str) -> impl Future<Output = Option<Vec<i64>>> + Send;
    /// The number of prepared transactions in the database.
    fn prepared(&self) -> impl Future<Output = Option<i64>> + Send;
    /// Runs SQL outside any transaction.
    fn execute(&self, sql: String) -> impl Future<Output = Result<(), sqlx::Error>> + Send;
    /// Terminates a database session, as an operator would.
    fn terminate(&self, session: i64) -> impl Future<Output = Result<(), sqlx::Error>> + Send;
    fn close(&self) -> impl Future<Output = ()> + Send;
}

macro_rules! common_methods {
    ($serve:ident, $of:ident, $server:ident, $session:literal, $insert:literal) => {
        async fn database() -> String {
            $server::database().await
        }

        fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder {
            agent.$serve(resource, url)
        }

        fn of(agent: &RmAgent, resource: &str) -> Result<Self, accede_rm_agent::Error> {
            agent.$of(resource)
        }

        async fn insert(&self, table: &'static str, number: i64) -> Result<i64, sqlx::Error> {
            let mut tx = self.xa().begin().await?;
            let session = sqlx::query_scalar($session).fetch_one(&mut tx).await?;
            sqlx::query(sqlx::AssertSqlSafe(format!($insert, table)))
                .bind(number)
                .execute(&mut tx)
                .await?;
            tx.commit().await?;
            Ok(session)
        }

        async fn numbers(&self, sql: &'static str) -> Option<Vec<i64>> {
            sqlx::query_scalar(sql).fetch_all(self.plain()).await.ok()
        }

        async fn execute(&self, sql: String) -> Result<(), sqlx::Error> {
            let sql = sqlx::AssertSqlSafe(sql);
            sqlx::raw_sql(sql).execute(self.plain()).await.map(drop)
        }

        async fn close(&self) {
            self.plain().close().await;
        }
    };
}

impl TestPool for AtPool {
    common_methods!(
        postgres,
        postgres_pool,
        postgres_server,
        "SELECT pg_backend_pid()::bigint",
        "INSERT INTO {} VALUES ($1)"
    );

    async fn prepared(&self) -> Option<i64> {
        let sql = "SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database()";
        self.numbers(sql).await.map(|found| found[0])
    }

    async fn terminate(&self, session: i64) -> Result<(), sqlx::Error> {
        self.execute(format!("SELECT pg_terminate_backend({session}, 5000)"))
            .await
    }
}

impl TestPool for mariadb::AtPool {
    common_methods!(
        mariadb,
        mariadb_pool,
        mariadb_server,
        "SELECT CAST(CONNECTION_ID() AS SIGNED)",
        "INSERT INTO {} VALUES (?)"
    );

    /// The server lists the prepared transactions of all its databases, so filter them by the
    /// database id in their names.
    async fn prepared(&self) -> Option<i64> {
        let id = "SELECT CAST(REPLACE(database_id, '-', '') AS CHAR) FROM accede_meta";
        let id: String = sqlx::query_scalar(id).fetch_one(self.plain()).await.ok()?;
        let listed = sqlx::raw_sql("XA RECOVER").fetch_all(self.plain()).await;
        let ours = listed.ok()?.into_iter().filter(|row| {
            let name: Vec<u8> = row.try_get_unchecked(3).unwrap_or_default();
            String::from_utf8_lossy(&name).contains(&id)
        });
        i64::try_from(ours.count()).ok()
    }

    async fn terminate(&self, session: i64) -> Result<(), sqlx::Error> {
        self.execute(format!("KILL CONNECTION {session}")).await
    }
}
