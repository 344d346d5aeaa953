//! The fixture for a service that writes messages: a database, its agent and the coordinator.

use std::{path::Path, time::Duration};

use accede_rm_agent::{
    AtPool, RmAgent,
    message::{Message, Publish as _},
};
use anyhow::{Context as _, bail};
use sqlx::{AssertSqlSafe, PgPool, postgres::PgPoolOptions};

use super::{body, session::TOPIC};
use crate::{
    at::server::{Database, Kind, ROWS},
    clock,
    coordinator::Coordinator,
};

/// The size of each connection pool.
const CONNECTIONS: u32 = 64;
/// How long the agent may take to drain the outbox.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks of whether the outbox is empty.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Fixture {
    database: Database,
    pub(super) coordinator: Coordinator,
    agent: RmAgent,
    /// The agent's pool, as a service uses it.
    pub(super) pool: AtPool,
    /// A pool for plain SQL.
    pub(super) plain: PgPool,
}

impl Fixture {
    /// Starts the database, the coordinator and the agent. The agent relays no messages until
    /// [`release`](Self::release) is called.
    ///
    /// # Errors
    /// Fails if one of them does not start.
    pub(super) async fn start(accede: &Path) -> anyhow::Result<Self> {
        let database = Database::start(Kind::Postgres).await?;
        let coordinator = Coordinator::start(accede).await?;
        let url = database.url();
        let plain = PgPoolOptions::new()
            .max_connections(CONNECTIONS)
            .connect(&url)
            .await?;
        let take = "UPDATE accede_relay SET owner = gen_random_uuid(), until = 'infinity'";
        sqlx::query(take).execute(&plain).await?;
        let pool = AtPool::builder(&url).max_connections(CONNECTIONS);
        let agent = RmAgent::builder("bench").coordinator(&coordinator.address);
        let agent = agent.postgres_pool("bench-db", pool).start().await?;
        Ok(Self {
            pool: agent.postgres_pool("bench-db")?,
            database,
            coordinator,
            agent,
            plain,
        })
    }

    /// Frees the lease that has kept the agent from relaying, so that the agent takes the lease and
    /// starts to send the outbox.
    pub(super) async fn release(&self) -> sqlx::Result<()> {
        let release = "UPDATE accede_relay SET until = '-infinity'";
        sqlx::query(release).execute(&self.plain).await.map(drop)
    }

    /// Replaces the contents of the outbox with this many messages.
    pub(super) async fn fill(&self, messages: u64) -> sqlx::Result<()> {
        let fill = format!(
            "TRUNCATE accede_outbox;
             INSERT INTO accede_outbox (topic, body)
                 SELECT '{TOPIC}', decode(repeat('00', {}), 'hex')
                 FROM generate_series(1, {messages});
             VACUUM ANALYZE accede_outbox",
            body::BYTES
        );
        self.run(&fill).await
    }

    /// Runs these statements one by one.
    pub(super) async fn run(&self, statements: &str) -> sqlx::Result<()> {
        for statement in statements.split(';') {
            let statement = AssertSqlSafe(statement.to_owned());
            sqlx::raw_sql(statement).execute(&self.plain).await?;
        }
        Ok(())
    }

    /// Waits until the outbox is empty.
    pub(super) async fn drained(&self) -> anyhow::Result<()> {
        let until = clock::now() + TIMEOUT;
        let sql = "SELECT EXISTS (SELECT FROM accede_outbox)";
        while sqlx::query_scalar(sql).fetch_one(&self.plain).await? {
            if clock::now() >= until {
                bail!("messages were not sent within {TIMEOUT:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Runs a local transaction that updates a row and, if there is a `body`, publishes a message.
    pub(super) async fn change(&self, body: Option<Vec<u8>>) -> sqlx::Result<()> {
        let mut tx = self.pool.begin_plain().await?;
        let change = "UPDATE stock SET count = count - 1 WHERE product = $1";
        let product = rand::random_range(1..=ROWS);
        let change = sqlx::query(change).bind(product);
        change.execute(&mut tx).await?;
        if let Some(body) = body {
            tx.publish(Message::new(TOPIC, body)).await?;
        }
        tx.commit().await
    }

    pub(super) async fn stop(self) -> anyhow::Result<()> {
        self.agent.shutdown().await;
        self.plain.close().await;
        self.coordinator.stop().await?;
        let stopped = self.database.stop().await;
        stopped.context("the database did not stop")
    }
}
