//! Checks that the database's replication is safe for [`AfterFailover::Continue`].

use std::mem;

use super::connection::Connection;
use super::instance::{AfterFailover, Instance};
use super::tables::StoreError;

impl Instance {
    /// Acts as under [`AfterFailover::Wait`] on a server whose failover could lose rows. A server that
    /// was just promoted often has no replica yet, and continuing on it is the setting's purpose, so
    /// it is accepted.
    pub(super) async fn check_replication(
        &self,
        database: &mut Connection,
    ) -> Result<(), StoreError> {
        if let Some(problem) = self.replication_problem(database).await?
            && !database.run(|db| db.has_failed_over()).await?
        {
            self.update(|state| {
                state.must_wait = true;
                state.is_asynchronous = true;
            });
            tracing::warn!(
                store = %self.0.store,
                "{problem}. Until its next start, this instance acts as under \"wait\""
            );
        }
        Ok(())
    }

    /// Warns each time that replication stops being synchronous.
    pub(super) async fn watch_replication(
        &self,
        database: &mut Connection,
    ) -> Result<(), StoreError> {
        let problem = self.replication_problem(database).await?;
        let has_warned =
            self.update(|state| mem::replace(&mut state.is_asynchronous, problem.is_some()));
        if let Some(problem) = problem.filter(|_| !has_warned) {
            tracing::warn!(store = %self.0.store, "{problem}");
        }
        Ok(())
    }

    async fn replication_problem(
        &self,
        database: &mut Connection,
    ) -> Result<Option<String>, StoreError> {
        if self.0.config.after_failover != AfterFailover::Continue {
            return Ok(None);
        }
        let why = database.run(|db| db.why_asynchronous()).await?;
        Ok(why.map(|why| {
            format!(
                "store_failover = \"continue\" can lose acknowledged decisions without synchronous \
                 replication, and the database's {why}, or set store_failover = \"wait\". If its \
                 provider replicates the storage synchronously, set \"continue-unchecked\""
            )
        }))
    }
}
