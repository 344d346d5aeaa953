//! Database servers that a test can kill, with a product stock to update in XA branches.

use accede_rm_agent::{AtPool, RmAgent, RmAgentBuilder, mariadb, schema};
use accede_test_servers::{mariadb::MariaDb, postgres::Postgres};

use super::xid;

/// Returns the SQL that creates 20 products with a stock of 100 each.
fn products() -> String {
    let rows: Vec<String> = (1..=20)
        .map(|product| format!("({product}, 100)"))
        .collect();
    format!(
        "CREATE TABLE stock (product BIGINT PRIMARY KEY, count BIGINT NOT NULL);
         INSERT INTO stock VALUES {}",
        rows.join(", ")
    )
}

const TAKEN: &str = "SELECT COUNT(*) FROM stock WHERE count = 99";

/// A database server, and the database-specific ways in which the tests use it.
pub(crate) trait Server: Sized {
    type Pool: Clone + Send + 'static;

    /// Starts a server that can prepare transactions.
    async fn start() -> Self;
    /// Kills the server, as a crash would.
    fn stop(&mut self);
    async fn start_again(&mut self);
    /// Creates a database with Accede's tables and the products, and returns its URL.
    async fn stock(&mut self) -> String;
    fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder;
    fn pool(agent: &RmAgent, resource: &str) -> Self::Pool;
    /// Decrements the stock of product `number` in a branch of the transaction with that number.
    fn take_one(
        pool: Self::Pool,
        number: u64,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send + 'static;
    /// Returns the number of products whose stock was decremented.
    async fn taken(url: &str) -> i64;
    /// How many transactions are prepared.
    async fn prepared(url: &str) -> usize;
}

impl Server for Postgres {
    type Pool = AtPool;

    async fn start() -> Self {
        Self::start_with("-c max_prepared_transactions=10")
    }

    fn stop(&mut self) {
        self.down();
    }

    async fn start_again(&mut self) {
        self.up();
    }

    async fn stock(&mut self) -> String {
        let url = self.url("postgres");
        schema::create(&url).await.expect("creates its tables");
        let pool = sqlx::PgPool::connect(&url).await.expect("connects");
        let products = sqlx::raw_sql(sqlx::AssertSqlSafe(products()));
        products.execute(&pool).await.expect("creates");
        pool.close().await;
        url
    }

    fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder {
        agent.postgres(resource, url)
    }

    fn pool(agent: &RmAgent, resource: &str) -> AtPool {
        agent.postgres_pool(resource).expect("known")
    }

    async fn take_one(pool: AtPool, number: u64) -> Result<(), sqlx::Error> {
        let mut tx = pool.xa().begin_in(xid(number)).await?;
        sqlx::query("UPDATE stock SET count = count - 1 WHERE product = $1")
            .bind(number.cast_signed())
            .execute(&mut tx)
            .await?;
        tx.commit().await
    }

    async fn taken(url: &str) -> i64 {
        super::number(url, TAKEN).await
    }

    async fn prepared(url: &str) -> usize {
        let prepared = super::number(url, "SELECT count(*) FROM pg_prepared_xacts").await;
        usize::try_from(prepared).expect("few")
    }
}

impl Server for MariaDb {
    type Pool = mariadb::AtPool;

    async fn start() -> Self {
        Self::start().await
    }

    fn stop(&mut self) {
        self.down();
    }

    async fn start_again(&mut self) {
        self.up().await;
    }

    async fn stock(&mut self) -> String {
        let admin = sqlx::MySqlPool::connect(&self.url("mysql")).await;
        let admin = admin.expect("connects");
        let create = sqlx::raw_sql("CREATE DATABASE stock").execute(&admin);
        create.await.expect("creates");
        admin.close().await;
        let url = self.url("stock");
        schema::create(&url).await.expect("creates its tables");
        let pool = sqlx::MySqlPool::connect(&url).await.expect("connects");
        let products = sqlx::raw_sql(sqlx::AssertSqlSafe(products()));
        products.execute(&pool).await.expect("creates");
        pool.close().await;
        url
    }

    fn serve(agent: RmAgentBuilder, resource: &str, url: &str) -> RmAgentBuilder {
        agent.mariadb(resource, url)
    }

    fn pool(agent: &RmAgent, resource: &str) -> mariadb::AtPool {
        agent.mariadb_pool(resource).expect("known")
    }

    async fn take_one(pool: mariadb::AtPool, number: u64) -> Result<(), sqlx::Error> {
        let mut tx = pool.xa().begin_in(xid(number)).await?;
        sqlx::query("UPDATE stock SET count = count - 1 WHERE product = ?")
            .bind(number)
            .execute(&mut tx)
            .await?;
        tx.commit().await
    }

    async fn taken(url: &str) -> i64 {
        let pool = sqlx::MySqlPool::connect(url).await.expect("connects");
        let taken = sqlx::query_scalar(TAKEN).fetch_one(&pool).await;
        pool.close().await;
        taken.expect("reads")
    }

    async fn prepared(url: &str) -> usize {
        let pool = sqlx::MySqlPool::connect(url).await.expect("connects");
        let prepared = sqlx::raw_sql("XA RECOVER").fetch_all(&pool).await;
        pool.close().await;
        prepared.expect("reads").len()
    }
}
