//! Lists the sessions that wait for a row lock.

use std::collections::HashSet;

use sqlx::{AssertSqlSafe, FromRow as _};

use super::{AtPool, connection::PooledConnection, session};

/// Returns `None` if the user lacks the PROCESS privilege, or if the answer is outdated.
///
/// InnoDB refreshes its list only after nobody has read it for 100 ms, so a few agents can keep it
/// frozen throughout a rush. The list is current if it shows this very query, which is why the query
/// runs in a transaction.
pub(super) async fn sessions(pool: &AtPool) -> Option<HashSet<i64>> {
    let query = format!(
        "START TRANSACTION WITH CONSISTENT SNAPSHOT; \
         SELECT CAST(trx_mysql_thread_id AS SIGNED), CAST(trx_state = 'LOCK WAIT' AS SIGNED) \
         FROM information_schema.INNODB_TRX WHERE trx_state = 'LOCK WAIT' OR trx_query LIKE '%{:x}%'; \
         ROLLBACK",
        rand::random::<u64>()
    );
    let mut pooled = PooledConnection::new(pool.phase_two().acquire().await.ok()?);
    pooled.mark_dirty();
    let rows = sqlx::raw_sql(AssertSqlSafe(query))
        .fetch_all(pooled.get())
        .await;
    if rows.is_err() {
        session::send(pooled.get(), "ROLLBACK".to_owned())
            .await
            .ok()?;
    }
    pooled.clean();
    let (mut waiting, mut is_current) = (HashSet::new(), false);
    for row in &rows.ok()? {
        match <(i64, i64)>::from_row(row).ok()? {
            (_, 0) => is_current = true,
            (session, _) => _ = waiting.insert(session),
        }
    }
    is_current.then_some(waiting)
}
