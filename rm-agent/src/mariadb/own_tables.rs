//! SQL for Accede's own tables on MariaDB.

use std::time::Duration;

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::{MySql, MySqlConnection, MySqlPool, mysql::MySqlRow};

use super::{
    AtPool,
    branch::{in_time, not_committed, send_commit},
    codes::{self, error_number},
    connection::PooledConnection,
    failure::{is_statement_level_error, was_interrupted},
    phase_two::{self, failure, lock_wait_failure},
    session::{self, BEFORE_COMMIT, NOW, Session},
};
use crate::{
    at::mysql::quote_qualified,
    clock,
    engine::{
        dialect::Driver as _,
        phase_two::{
            connect,
            finish::{BranchKey, PhaseTwoError},
        },
        standby::{confirm, confirm_if_slow},
        tables::{
            messages::RowKey,
            own_tables::{
                Begun, Opened, OwnTables, Refusal, answered, look_over_network, query_and_release,
            },
        },
        transaction::outcome::NotCommitted,
    },
    error::Error,
};

/// Inserts a row with this key or locks the existing one, then selects `columns` from it. MySQL has
/// no RETURNING.
pub(super) fn enter(insert: &str, table: &str, key: BranchKey, columns: &str) -> String {
    format!(
        "{insert} ON DUPLICATE KEY UPDATE xid = VALUES(xid); \
         SELECT {columns} FROM {table} WHERE xid = {} AND branch_id = {} LIMIT 1 FOR UPDATE",
        key.xid_column(),
        key.branch_column(),
    )
}

impl OwnTables for MySql {
    type Begun = Session;

    /// A table does not roll back if its engine was changed to MyISAM.
    const ALWAYS_ROLLS_BACK: bool = false;

    const NOW: &'static str = NOW;
    const AS_LOCKED: &'static str = " LIMIT 1 FOR UPDATE";
    const STILL_OPEN: &'static str = session::STILL_OPEN;

    fn find_table(name: &'static str) -> String {
        format!(
            "SELECT 1 FROM information_schema.tables \
             WHERE table_schema = DATABASE() AND table_name = '{name}'"
        )
    }

    fn table(pool: &AtPool, name: &str) -> String {
        quote_qualified(pool.database(), name)
    }

    fn text(text: &str) -> String {
        format!("CONVERT({} USING utf8mb4)", Self::bytes(text.as_bytes()))
    }

    fn bytes(bytes: &[u8]) -> String {
        format!("X'{}'", hex::encode(bytes))
    }

    fn age_ms(column: &str) -> String {
        format!("CAST(GREATEST(0, TIMESTAMPDIFF(MICROSECOND, {column}, {NOW}) DIV 1000) AS SIGNED)")
    }

    fn is_older(column: &str, age: Duration) -> String {
        let age = i64::try_from(age.as_micros()).unwrap_or(i64::MAX / 2);
        format!("TIMESTAMPDIFF(MICROSECOND, {column}, {NOW}) >= {age}")
    }

    fn after(time: Duration) -> String {
        format!("{NOW} + INTERVAL {} MICROSECOND", time.as_micros())
    }

    fn before(time: Duration) -> String {
        format!(
            "UTC_TIMESTAMP(6) - INTERVAL {} MICROSECOND",
            time.as_micros()
        )
    }

    fn unless_taken(column: &str) -> String {
        format!("ON DUPLICATE KEY UPDATE {column} = {column}")
    }

    fn or_set(_: &str, column: &str, value: &dyn Fn(&str) -> String) -> String {
        format!("ON DUPLICATE KEY UPDATE {column} = {}", value(column))
    }

    fn delete_some(table: &str, _: &str, condition: &str, rows: usize) -> String {
        format!("DELETE FROM {table} WHERE {condition} LIMIT {rows}")
    }

    /// Deletes the messages through a join, because `IN` locks the gaps between the rows and waits
    /// for inserts there. So does a table scan, which the optimizer prefers for a small table.
    fn delete_messages(table: &str, rows: &[RowKey]) -> String {
        let select = |row: &RowKey| {
            let message_id = Self::message_id(&row.message_id);
            format!(
                "SELECT {} AS id, CONVERT({message_id} USING ascii) AS message_id",
                row.id
            )
        };
        let rows: Vec<String> = rows.iter().map(select).collect();
        format!(
            "DELETE gone FROM ({}) done STRAIGHT_JOIN {table} gone FORCE INDEX (PRIMARY) \
             ON gone.id = done.id AND gone.message_id = done.message_id",
            rows.join(" UNION ALL ")
        )
    }

    /// Selects the rows and deletes them in separate statements, because MySQL has no RETURNING.
    fn delete_returning(table: &str, condition: &str, columns: &str) -> String {
        format!(
            "SELECT {columns} FROM {table} WHERE {condition}; DELETE FROM {table} WHERE {condition}"
        )
    }

    fn in_time(begun: &Begun<Self>, left: Duration) -> String {
        in_time(&begun.own, left)
    }

    /// An existing row is locked exclusively from the start, so that two agents cannot deadlock on
    /// it.
    fn enter(insert: String, table: &str, key: BranchKey) -> String {
        enter(&insert, table, key, "status")
    }

    fn is_of_branches(_: &str, branches: &[BranchKey]) -> String {
        let is_of = |key: &BranchKey| {
            let (xid, branch) = (key.xid_column(), key.branch_column());
            format!("(xid = {xid} AND branch_id = {branch})")
        };
        let branches: Vec<String> = branches.iter().map(is_of).collect();
        format!("({})", branches.join(" OR "))
    }

    /// Looks for older statements in the server's process list. Statements of other users are
    /// visible only with the PROCESS privilege. A replica's connection is ignored, because it looks
    /// like one endless command: `Binlog Dump`, or `Binlog Dump GTID` on MySQL with GTIDs.
    ///
    /// So are the threads with which this server replicates from another. MySQL may list them under
    /// an account instead of `system user`, so their command and their idle state count too.
    fn no_older_transaction_sql(column: &str) -> String {
        format!(
            "{column} < {NOW} - INTERVAL
               (SELECT /*M!COALESCE(MAX(p.TIME_MS), 0) * 1000 FROM information_schema.PROCESSLIST p*/
                  /*!80000 COALESCE(MAX(p.TIME) + 1, 0) * 1000000 FROM performance_schema.processlist p*/
                WHERE p.ID <> CONNECTION_ID()
                  AND p.COMMAND NOT IN ('Sleep', 'Daemon', 'Connect')
                  AND COALESCE(p.USER, '') <> 'system user'
                  AND COALESCE(p.STATE, '') NOT LIKE '% has read all relay log%'
                  AND p.COMMAND NOT LIKE 'Binlog Dump%') MICROSECOND"
        )
    }

    fn query_pool(
        pool: &MySqlPool,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<MySqlRow>, sqlx::Error>> {
        Box::pin(look_over_network(pool, text))
    }

    fn finish_returning(
        pool: &AtPool,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<MySqlRow>, PhaseTwoError>> {
        Box::pin(async move {
            let done = query_and_release(connect(pool.phase_two()).await?, text);
            done.await.map_err(|error| lock_wait_failure(&error))
        })
    }

    fn finish_together(
        pool: &AtPool,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<MySqlRow>, PhaseTwoError>> {
        Box::pin(async move {
            let mut pooled = connect(pool.phase_two()).await?;
            pooled.mark_dirty();
            let text = format!("START TRANSACTION; {text}; COMMIT");
            let rows = answered(Self::fetch_rows(pooled.get(), text)).await;
            match &rows {
                Ok(_) => pooled.clean(),
                Err(sqlx::Error::Database(_)) => Self::roll_back_for_reuse(&mut pooled).await,
                Err(_) => {}
            }
            rows.map_err(|error| lock_wait_failure(&error))
        })
    }

    fn is_no_table(error: &sqlx::Error) -> bool {
        error_number(error) == Some(codes::NO_SUCH_TABLE)
    }

    fn refusal(error: &sqlx::Error) -> Option<Refusal> {
        let is_outage = matches!(failure(error), PhaseTwoError::Unavailable { .. });
        match error_number(error)? {
            codes::TABLEACCESS_DENIED | codes::COLUMNACCESS_DENIED => Some(Refusal::Privilege {
                find_grantee: "SELECT CONCAT(QUOTE(LEFT(name, CHAR_LENGTH(name) - CHAR_LENGTH(host) - 1)), '@', QUOTE(host)) \
                    FROM (SELECT CURRENT_USER() AS name, SUBSTRING_INDEX(CURRENT_USER(), '@', -1) AS host) account",
            }),
            codes::OPTION_PREVENTS_STATEMENT
            | codes::CANT_EXECUTE_IN_READ_ONLY_TRANSACTION
            | codes::READ_ONLY_MODE => Some(Refusal::ReadOnly),
            _ if is_outage || was_interrupted(error) || !is_statement_level_error(error) => None,
            _ => Some(Refusal::Other),
        }
    }

    fn open(pool: &AtPool, text: String) -> BoxFuture<'_, Opened<Self>> {
        Box::pin(async move {
            let mut pooled = pool.acquire_for_phase_two().await?;
            pooled.mark_dirty();
            let row = phase_two::open(&mut pooled, session::begin_phase_two(&text)).await?;
            Ok((pooled, row.into_iter().collect()))
        })
    }

    fn begin_try<'c>(
        pool: &'c AtPool,
        pooled: &'c mut PooledConnection,
        of: &'c MySqlPool,
        lock_wait: Duration,
    ) -> BoxFuture<'c, Result<Begun<Self>, Error>> {
        // The lock timeout is in whole seconds. Use at least one, because zero would not wait at
        // all.
        let message = session::begin(lock_wait.as_secs().max(1));
        Box::pin(async move {
            let begin = pooled.first(of, |connection, _| {
                Box::pin(session::send(connection, message.clone()))
            });
            let row = begin
                .await
                .and_then(|row| row.ok_or(sqlx::Error::RowNotFound));
            let row = row.map_err(Error::database("beginning the branch"))?;
            let session = session::read(&row, pool.database())?;
            Ok(Begun {
                at: clock::now(),
                backend: session.backend,
                own: session,
            })
        })
    }

    fn commit_with<'c>(
        pooled: &'c mut PooledConnection,
        xid: Xid,
        begun: &'c Begun<Self>,
        insert: String,
    ) -> BoxFuture<'c, Result<(), NotCommitted>> {
        let message = session::commit(&insert);
        Box::pin(async move {
            let began = clock::now();
            let commit = send_commit(pooled.get(), message, BEFORE_COMMIT, begun.backend);
            commit.await.map_err(|failed| not_committed(xid, failed))?;
            let confirmed = confirm_if_slow::<Self>(pooled.get(), began).await;
            confirmed.map_err(|error| not_committed(xid, (error, false)))
        })
    }

    fn send_commit(
        connection: &mut MySqlConnection,
        text: String,
    ) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(async move {
            let began = clock::now();
            Self::send(connection, text).await?;
            confirm_if_slow::<Self>(connection, began).await
        })
    }

    fn confirm_repeat(connection: &mut MySqlConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(async move { confirm::<Self>(connection).await.map(drop) })
    }

    fn await_standby(pool: &AtPool) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(pool.await_standby())
    }

    /// Commits by switching autocommit on, which is also how the connection must be left.
    fn commit_fenced(is_try: bool) -> &'static str {
        if is_try {
            session::COMMIT
        } else {
            "SET SESSION autocommit = 1"
        }
    }

    /// Closes the connection, because resetting it would lose this library's phase-two settings.
    fn roll_back_for_reuse(pooled: &mut PooledConnection) -> BoxFuture<'_, ()> {
        Box::pin(pooled.close())
    }

    fn failure(error: &sqlx::Error) -> PhaseTwoError {
        failure(error)
    }

    fn failure_of_handler(error: &sqlx::Error) -> PhaseTwoError {
        let reason = error.to_string();
        match (error_number(error), failure(error)) {
            // The handler's own statement timed out, which is not necessarily the database's fault.
            (Some(codes::STATEMENT_TIMEOUT | codes::QUERY_TIMEOUT), _)
            | (_, PhaseTwoError::Stuck { .. }) => PhaseTwoError::Failed { reason },
            (_, other) => other,
        }
    }
}
