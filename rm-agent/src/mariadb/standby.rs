//! [Waits for the standby](crate::engine::standby), which here is the semi-synchronous replica.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, MySql, MySqlConnection};

use super::{AtPool, codes, error_number, phase_two::failure};
use crate::{
    engine::{
        phase_two::finish::{LATE_COMMIT_MARKER, PhaseTwoError},
        standby::{Replicated, was_slow},
    },
    limits,
};

const IS_SEMI_SYNCHRONOUS: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN \
    ('rpl_semi_sync_master_enabled', 'rpl_semi_sync_source_enabled') AND Value = 'ON'";

impl Replicated for MySql {
    const SLOW_COMMIT: Duration = limits::SLOW_MARIADB_COMMIT;

    fn commit_nothing(connection: &mut MySqlConnection) -> BoxFuture<'_, sqlx::Result<bool>> {
        Box::pin(async move {
            let enabled = sqlx::raw_sql(IS_SEMI_SYNCHRONOUS).fetch_all(&mut *connection);
            if enabled.await?.is_empty() {
                return Ok(false);
            }
            // A commit waits only if it has written to the binary log. No transaction has the XID 0.
            let id = rand::random::<i32>();
            let write = format!(
                "START TRANSACTION; \
                 INSERT INTO undo_log (xid, branch_id, rollback_info, log_status, log_created) \
                 VALUES (0, {id}, '', {LATE_COMMIT_MARKER}, NOW(6)); \
                 DELETE FROM undo_log WHERE xid = 0 AND branch_id = {id}; \
                 COMMIT AND NO CHAIN NO RELEASE"
            );
            let written = sqlx::raw_sql(AssertSqlSafe(write)).execute(&mut *connection);
            match written.await {
                Err(error) if error_number(&error) == Some(codes::TABLEACCESS_DENIED) => {
                    tracing::warn!(%error, "cannot wait for the semi-synchronous replica; grant INSERT and DELETE on undo_log");
                    let roll_back = sqlx::raw_sql("ROLLBACK AND NO CHAIN NO RELEASE");
                    roll_back.execute(connection).await.map(|_| false)
                }
                written => written.map(|_| true),
            }
        })
    }
}

impl AtPool {
    pub(super) async fn await_standby(&self) -> sqlx::Result<()> {
        self.standby().wait(self.phase_two()).await
    }

    /// Follows a branch's commit or prepare that has succeeded. Its own connection may be a client's,
    /// or hold the prepared transaction. A failure leaves the outcome uncertain.
    pub(super) async fn confirm_if_slow(&self, began: Instant) -> Result<(), (sqlx::Error, bool)> {
        // On a server without a replica, a branch must not queue behind undos only to ask again.
        let pool = self.phase_two();
        let is_full =
            || pool.num_idle() == 0 && pool.size() >= pool.options().get_max_connections();
        if was_slow::<MySql>(began) && !(self.standby().was_absent() && is_full()) {
            let confirmed = Box::pin(self.await_standby()).await;
            confirmed.map_err(|error| (error, false))?;
        }
        Ok(())
    }

    /// Follows an order even if that was quick. It may be the repeat of one whose wait was killed,
    /// and then finds nothing to write.
    pub(super) fn durably<'a, T: Send>(
        &'a self,
        order: impl Future<Output = Result<T, PhaseTwoError>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, PhaseTwoError>> {
        let order = Box::pin(order);
        Box::pin(async move {
            let result = order.await?;
            let confirmed = self.await_standby().await;
            confirmed.map(|()| result).map_err(|error| failure(&error))
        })
    }
}
