//! Finds the session that blocks an undo.

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, MySql, mysql::MySqlRow};

use super::super::{AtPool, catalog::required, codes, error_number, waiting::read_current};
use crate::engine::phase_two::undo_wait::{Shown, ShowsBlockers, UNKNOWN_BLOCKER, session_name};

impl ShowsBlockers for MySql {
    fn wait_of(pool: &AtPool, _: Xid, session: i64) -> BoxFuture<'_, Option<Shown>> {
        Box::pin(async move {
            let fetch = |sql: String| sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(pool.phase_two());
            let states = fetch(table_lock(session)).await.ok()?;
            let lock = states.first().and_then(|row| required(row, 0).ok());
            let rows = match lock {
                Some(_) => fetch(table_blocker(session)).await,
                None => read_current(pool, &row_blocker(session))
                    .await
                    .transpose()?,
            };
            let blocker = match rows.as_deref().map_err(error_number) {
                Ok([row, ..]) => return shown(row, lock).ok(),
                Err(Some(codes::SPECIFIC_ACCESS_DENIED)) => hidden("the PROCESS privilege"),
                Err(Some(codes::TABLEACCESS_DENIED)) => {
                    hidden("the PROCESS privilege and SELECT on performance_schema")
                }
                _ if lock.is_some() => UNKNOWN_BLOCKER.to_owned(),
                _ => return None,
            };
            Some(Shown { lock, blocker })
        })
    }
}

fn hidden(privileges: &str) -> String {
    format!("a session that the agent could name with {privileges}")
}

/// Reads a row of [`table_blocker`] or [`row_blocker`].
fn shown(row: &MySqlRow, lock: Option<String>) -> Result<Shown, sqlx::Error> {
    let text = |column| required(row, column);
    let (table, id, user, host, doubt) = (text(0)?, text(1)?, text(2)?, text(3)?, text(4)?);
    let blocker = match &*id {
        "0" => "a prepared XA transaction".to_owned(),
        _ => doubt + &session_name(&id, &[("user ", &*user), ("from ", &*host)]),
    };
    let lock = match lock {
        Some(lock) => format!("{lock} on {table}"),
        None => format!("a row of {table}"),
    };
    Ok(Shown {
        lock: Some(lock),
        blocker,
    })
}

/// The query that names the lock outside InnoDB for which the session waits. It needs no privilege.
fn table_lock(session: i64) -> String {
    format!(
        "SELECT REPLACE(STATE, 'Waiting for', 'a') FROM information_schema.PROCESSLIST \
         WHERE ID = {session} AND STATE LIKE 'Waiting for % lock'"
    )
}

/// The query for the holder of the metadata lock that the session waits for. Ordinary statements
/// come last, because they hold it up only through another waiter.
fn table_blocker(session: i64) -> String {
    format!(
        "SELECT IFNULL(w.OBJECT_NAME, 'the server'), b.PROCESSLIST_ID, b.PROCESSLIST_USER, \
           b.PROCESSLIST_HOST, '' \
         FROM performance_schema.threads r \
         JOIN performance_schema.metadata_locks w \
           ON w.OWNER_THREAD_ID = r.THREAD_ID AND w.LOCK_STATUS = 'PENDING' \
         JOIN performance_schema.metadata_locks h \
           ON h.OBJECT_TYPE = w.OBJECT_TYPE AND h.OBJECT_SCHEMA <=> w.OBJECT_SCHEMA \
           AND h.OBJECT_NAME <=> w.OBJECT_NAME AND h.LOCK_STATUS = 'GRANTED' \
         JOIN performance_schema.threads b \
           ON b.THREAD_ID = h.OWNER_THREAD_ID AND b.PROCESSLIST_ID <> {session} \
         WHERE r.PROCESSLIST_ID = {session} \
         ORDER BY h.LOCK_TYPE IN ('SHARED_READ', 'SHARED_WRITE') LIMIT 1"
    )
}

/// The query for the holder of the row that the session waits for. InnoDB also lists the waiters
/// ahead of it as blockers. MariaDB gives the id 0 to all transactions that only have shared locks,
/// so the oldest of them is a guess.
fn row_blocker(session: i64) -> String {
    format!(
        "SELECT w.name, b.trx_mysql_thread_id, p.USER, p.HOST, IF(b.trx_id = 0, 'probably ', '') \
         FROM (/*M! SELECT requesting_trx_id AS waiter, blocking_trx_id AS blocker, \
                 SUBSTRING_INDEX(SUBSTRING_INDEX(lock_table, '`.`', -1), '`', 1) AS name \
               FROM information_schema.INNODB_LOCK_WAITS \
               JOIN information_schema.INNODB_LOCKS ON lock_id = requested_lock_id */ \
               /*!80000 SELECT REQUESTING_ENGINE_TRANSACTION_ID AS waiter, \
                 BLOCKING_ENGINE_TRANSACTION_ID AS blocker, OBJECT_NAME AS name \
               FROM performance_schema.data_lock_waits \
               JOIN performance_schema.data_locks ON ENGINE_LOCK_ID = REQUESTING_ENGINE_LOCK_ID */) w \
         JOIN information_schema.INNODB_TRX r ON r.trx_id = w.waiter \
         JOIN information_schema.INNODB_TRX b ON b.trx_id = w.blocker AND b.trx_lock_structs > 0 \
         LEFT JOIN information_schema.PROCESSLIST p ON p.ID = b.trx_mysql_thread_id \
         WHERE r.trx_mysql_thread_id = {session} \
         ORDER BY b.trx_state = 'LOCK WAIT', b.trx_started LIMIT 1"
    )
}
