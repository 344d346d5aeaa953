//! Runs an order's local transactions as plain application code does, without any retry.

use accede_rm_agent::{AtPool, is_retryable, mariadb::AtPool as MariaDbPool};
use anyhow::{Context as _, Result};
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection, raw_sql};

use super::application::Order;

/// How one replica of a service reaches its database.
#[derive(Clone)]
pub(super) enum Service {
    Postgres(AtPool),
    MariaDb(MariaDbPool),
    PostgresProxy(String),
    MariaDbProxy(String),
}

macro_rules! run {
    ($order:expr, $connection:expr, $placeholder:expr) => {
        for statements in &$order.transactions {
            let mut transaction = $connection.begin().await?;
            for statement in statements {
                let sql = AssertSqlSafe(statement.sql.replace('?', $placeholder));
                let connection = &mut *transaction;
                match statement.parameter {
                    Some(value) => sqlx::query(sql).bind(value).execute(connection).await?,
                    None => raw_sql(sql).execute(connection).await?,
                };
            }
            transaction.commit().await?;
        }
    };
}

impl Service {
    pub(super) async fn serve(&self, order: &Order) -> Result<()> {
        let context = accede_link::context::current().context("no global transaction")?;
        let join = AssertSqlSafe(format!("SET accede.xid = '{}'", context.xid()));
        let served = self.run(order, join).await;
        // A package does this for a proxy's errors.
        if let (Self::PostgresProxy(_) | Self::MariaDbProxy(_), Err(error)) = (self, &served) {
            context.note_conflict(is_retryable(error).then(|| error.to_string()));
        }
        Ok(served?)
    }

    async fn run(&self, order: &Order, join: AssertSqlSafe<String>) -> sqlx::Result<()> {
        match self {
            Self::Postgres(pool) => run!(order, pool, "$1"),
            Self::MariaDb(pool) => run!(order, pool, "?"),
            Self::PostgresProxy(url) => {
                let mut connection = PgConnection::connect(url).await?;
                raw_sql(join).execute(&mut connection).await?;
                run!(order, connection, "$1");
            }
            Self::MariaDbProxy(url) => {
                let mut connection = MySqlConnection::connect(url).await?;
                raw_sql(join).execute(&mut connection).await?;
                run!(order, connection, "?");
            }
        }
        Ok(())
    }
}
