//! Lists the sessions that wait for a row lock.

use sqlx::{AssertSqlSafe, Row as _, mysql::MySqlRow};

use super::{AtPool, connection::PooledConnection, session};
use crate::engine::transaction::watch::Waiting;

/// Returns `None` if the user lacks the PROCESS privilege, or if the answer is outdated.
pub(super) async fn sessions(pool: &AtPool) -> Option<Waiting> {
    let query = "SELECT CAST(trx_mysql_thread_id AS SIGNED) FROM information_schema.INNODB_TRX \
                 WHERE trx_state = 'LOCK WAIT'";
    let rows = read_current(pool, query).await.ok()??;
    let waiter = |row: &MySqlRow| Some((row.try_get(0).ok()?, Vec::new()));
    rows.iter().map(waiter).collect()
}

/// Runs a query of InnoDB's list of transactions. Returns `None` if that list is outdated.
///
/// InnoDB refreshes its list only after nobody has read it for 100 ms, so a few agents can keep it
/// frozen throughout a rush. The list is current if it shows the query that looks for itself, which
/// is why that runs in a transaction.
pub(super) async fn read_current(
    pool: &AtPool,
    query: &str,
) -> Result<Option<Vec<MySqlRow>>, sqlx::Error> {
    let message = format!(
        "START TRANSACTION WITH CONSISTENT SNAPSHOT; \
         SELECT COUNT(*) FROM information_schema.INNODB_TRX WHERE trx_query LIKE '%{:x}%'; \
         {query}; ROLLBACK",
        rand::random::<u64>()
    );
    let mut pooled = PooledConnection::new(pool.phase_two().acquire().await?);
    pooled.mark_dirty();
    let rows = sqlx::raw_sql(AssertSqlSafe(message))
        .fetch_all(pooled.get())
        .await;
    if rows.is_err() {
        session::send(pooled.get(), "ROLLBACK".to_owned()).await?;
    }
    pooled.clean();
    let mut rows = rows?.into_iter();
    let own: i64 = rows.next().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
    Ok((own > 0).then(|| rows.collect()))
}
