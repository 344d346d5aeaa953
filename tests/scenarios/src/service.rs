//! What all requests share, and their statements.

use accede_rm_agent::{
    AtPool,
    message::{Message, Publish as _},
};
use accede_tm_client::TransactionClient;
use anyhow::Result;
use sqlx::{AssertSqlSafe, query, query_scalar};

use crate::{actions::Actions, calls::Calls};

pub(crate) const COUNT: &str = "SELECT count(*) FROM entry WHERE id = $1";
pub(crate) const INSERT: &str = "INSERT INTO entry (id) VALUES ($1)";

pub(crate) struct Service {
    pub(crate) client: TransactionClient,
    pub(crate) pool: AtPool,
    pub(crate) calls: Calls,
    pub(crate) actions: Actions,
}

impl Service {
    pub(crate) async fn save(&self, id: &str) -> Result<()> {
        let mut tx = self.pool.begin().await?;
        query(INSERT).bind(id).execute(&mut *tx).await?;
        Ok(tx.commit().await?)
    }

    pub(crate) async fn add(&self, id: &str, amount: i32) -> Result<()> {
        let add = query("UPDATE account SET balance = balance + $1 WHERE id = $2");
        add.bind(amount).bind(id).execute(&self.pool).await?;
        Ok(())
    }

    pub(crate) async fn count(&self, id: &str) -> Result<i64> {
        let count = query_scalar(COUNT);
        Ok(count.bind(id).fetch_one(&self.pool).await?)
    }

    pub(crate) async fn execute(&self, statement: &str) -> Result<()> {
        let mut tx = self.pool.begin().await?;
        query(AssertSqlSafe(statement)).execute(&mut *tx).await?;
        Ok(tx.commit().await?)
    }

    /// Runs the statements in a local transaction, and drops that.
    pub(crate) async fn abandon(&self, statements: &[String]) -> Result<()> {
        let mut tx = self.pool.begin().await?;
        for statement in statements {
            query(AssertSqlSafe(&**statement)).execute(&mut *tx).await?;
        }
        Ok(())
    }

    pub(crate) async fn execute_on_pool(&self, statement: &str) -> Result<()> {
        query(AssertSqlSafe(statement)).execute(&self.pool).await?;
        Ok(())
    }

    pub(crate) async fn publish(&self, id: &str) -> Result<()> {
        let mut tx = self.pool.begin().await?;
        tx.publish(Message::new("entry.saved", id)).await?;
        Ok(tx.commit().await?)
    }
}
