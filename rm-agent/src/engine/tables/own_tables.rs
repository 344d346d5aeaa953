//! A common interface to Accede's own tables in every database.
//!
//! These statements inline their values: behind a pooler in transaction mode, only a single text
//! message is sure to run entirely in one session.

use std::time::{Duration, Instant};

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::{Database, Pool};

use super::messages::{
    RowKey,
    outbox::{self, NewRow},
};
use crate::engine::{
    dialect::Dialect,
    phase_two::finish::{BranchKey, PhaseTwoError},
    pool::{AtPool, connection::PooledConnection},
    transaction::outcome::NotCommitted,
};
use crate::{
    at::advice::how_to_publish, engine::tables::messages::outgoing::Message, error::Error,
    limits::DATABASE_SILENCE,
};

/// The tables that a branch must not write, because it would change its own bookkeeping.
/// `accede_inbox` and `accede_answer` are not listed: a branch's writes to them are undone like any
/// others.
const NAMES: [&str; 12] = [
    "undo_log",
    "accede_meta",
    "accede_fence",
    "accede_outbox",
    "accede_relay",
    "accede_unsettled",
    "accede_reader",
    "accede_position",
    "accede_parked",
    "accede_dropped",
    "accede_lease",
    "accede_sequence",
];

/// The names of Accede's tables that other roles should not access, as an SQL `IN` list.
#[cfg(feature = "schema")]
pub(crate) fn all_names() -> String {
    format!("'{}', 'accede_inbox', 'accede_answer'", NAMES.join("', '"))
}

/// Whether this is the name of one of Accede's tables.
#[cfg(feature = "schema")]
pub(crate) fn is_own(table: &str) -> bool {
    NAMES.contains(&table)
        || matches!(
            table,
            "accede_inbox" | "accede_answer" | "accede_checkpoint"
        )
        || matches!(
            table,
            "accede_log" | "accede_log_snapshot" | "accede_log_instance"
        )
}

/// If this is one of Accede's tables that a branch must not write, returns the reason and the
/// advice.
pub(crate) fn obstacle(table: &str, is_mysql: bool) -> Option<(&'static str, &'static str)> {
    let own = NAMES.iter().find(|own| **own == table)?;
    let advice = match *own {
        "accede_outbox" => how_to_publish(is_mysql),
        _ => "do not write to it inside global transactions",
    };
    Some(("it is one of Accede's own tables", advice))
}

/// When and in which session a local transaction began. The transaction must end by writing a row
/// to one of Accede's tables.
#[derive(Debug)]
pub(crate) struct Begun<DB: OwnTables> {
    /// When the response to BEGIN was received.
    pub(crate) at: Instant,
    /// The database session that runs the transaction.
    pub(crate) backend: Option<i64>,
    pub(crate) own: DB::Begun,
}

/// A connection with an open local transaction, and the rows that its first statements returned.
pub(crate) type Opened<DB> =
    Result<(PooledConnection<DB>, Vec<<DB as Database>::Row>), PhaseTwoError>;

/// Why a database refuses a write, and will go on refusing it.
pub(crate) enum Refusal {
    /// The user lacks a privilege.
    Privilege {
        /// A statement that returns the user's name as `GRANT` takes it.
        find_grantee: &'static str,
    },
    ReadOnly,
    /// The agent turns row-level security off, so that a policy fails a statement instead of hiding rows.
    RowSecurity,
    /// Any other lasting cause, such as a trigger or a constraint.
    Other,
}

/// The database-specific SQL and operations for Accede's own tables.
pub(crate) trait OwnTables: Dialect {
    /// The database-specific data about the start of a local transaction, from which its commit
    /// deadline is computed.
    type Begun: std::fmt::Debug + Send + Sync;

    /// The SQL for the current time, in the format that the tables store.
    const NOW: &'static str;

    /// A suffix that makes a SELECT of a row locked by this transaction read the current version,
    /// not the snapshot.
    const AS_LOCKED: &'static str = "";

    /// SQL that precedes the commit of a handler's transaction. It fails if the database has
    /// already rolled the transaction back, for example after a deadlock that the handler ignored.
    const STILL_OPEN: &'static str = "";

    /// Whether a rollback restores a table, however it was created or altered.
    const ALWAYS_ROLLS_BACK: bool = true;

    /// The name under which an application's connection finds the table, even if it has switched to
    /// another schema or database.
    fn table(pool: &AtPool<Self>, name: &str) -> String;

    /// A query that returns a row if the table exists. It never fails, because servers log failed
    /// statements.
    fn find_table(name: &'static str) -> String;

    /// Quotes arbitrary text as an SQL literal.
    fn text(text: &str) -> String;

    /// Encodes bytes as an SQL literal.
    fn bytes(bytes: &[u8]) -> String;

    /// Wraps a text expression so that it can be read as bytes, even if it is not valid UTF-8.
    fn as_bytes(text: &str) -> String {
        text.to_owned()
    }

    /// The SQL for the age in milliseconds of the timestamp in `column`; NULL if that is invalid.
    fn age_ms(column: &str) -> String;

    /// The SQL condition that the timestamp in `column` is at least `age` old.
    fn is_older(column: &str, age: Duration) -> String;

    /// The SQL for the current time plus `time`.
    fn after(time: Duration) -> String;

    /// The SQL for the current time minus `time`, in a form that can use an index.
    fn before(time: Duration) -> String;

    /// A suffix that makes an INSERT do nothing on a duplicate key. The argument is any column of
    /// the table.
    fn unless_taken(_column: &str) -> String {
        "ON CONFLICT DO NOTHING".to_owned()
    }

    /// An upsert suffix for a table whose key is `name`. An existing row is locked, and `column` is
    /// set to the expression that `value` builds from the old value.
    fn or_set(table: &str, column: &str, value: &dyn Fn(&str) -> String) -> String {
        let value = value(&format!("{table}.{column}"));
        format!("ON CONFLICT (name) DO UPDATE SET {column} = {value}")
    }

    /// The SQL that deletes about `rows` matching rows from a table whose primary key begins with
    /// `key`.
    fn delete_some(table: &str, key: &str, condition: &str, rows: usize) -> String {
        format!(
            "DELETE FROM {table} WHERE {condition} \
             AND {key} IN (SELECT {key} FROM {table} WHERE {condition} LIMIT {rows})"
        )
    }

    /// Quotes a `message_id` that was read from a row as an SQL literal.
    fn message_id(text: &str) -> String {
        if text
            .bytes()
            .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
        {
            format!("'{text}'")
        } else {
            Self::text(text)
        }
    }

    /// The SQL condition that a row is one of `rows`, which must not be empty.
    fn is_one_of(rows: &[RowKey]) -> String {
        let pair = |row: &RowKey| format!("({}, {})", row.id, Self::message_id(&row.message_id));
        let pairs: Vec<String> = rows.iter().map(pair).collect();
        format!("(id, message_id) IN ({})", pairs.join(", "))
    }

    /// The SQL that inserts a message into the outbox at a chosen position. `key` is the literal of
    /// its ordering key, and `values` are those of its other `columns`.
    fn insert_message_at(id: i64, key: &str, columns: &str, values: &str) -> String {
        format!(
            "INSERT INTO accede_outbox (id, ordering_key, {columns}) VALUES ({id}, {key}, {values})"
        )
    }

    /// The SQL that deletes messages without waiting for concurrent inserts. The rows may reappear
    /// after a crash.
    fn delete_messages(table: &str, rows: &[RowKey]) -> String {
        let ids: Vec<String> = rows.iter().map(|row| row.id.to_string()).collect();
        let (ids, same) = (ids.join(", "), Self::is_one_of(rows));
        format!("DELETE FROM {table} WHERE id IN ({ids}) AND {same}")
    }

    /// The SQL for the current time, which yields NULL if more than `left` has passed since the
    /// local transaction began. The tables reject NULL, so a late write fails.
    fn in_time(begun: &Begun<Self>, left: Duration) -> String;

    /// The SQL that inserts the row with this key or locks the existing one, and returns its
    /// `status`.
    fn enter(insert: String, table: &str, key: BranchKey) -> String;

    /// The SQL condition that a row belongs to one of these branches.
    fn is_of_branches(table: &str, branches: &[BranchKey]) -> String;

    /// The SQL condition that every open local transaction began after the timestamp in `column`.
    fn no_older_transaction_sql(column: &str) -> String;

    /// Runs a single statement on a phase-two connection and returns its rows.
    fn query_pool(
        pool: &Pool<Self>,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<Self::Row>, sqlx::Error>>;

    /// Runs a phase-two write, which is durable when this returns.
    fn finish(pool: &AtPool<Self>, text: String) -> BoxFuture<'_, Result<(), PhaseTwoError>> {
        Box::pin(async { Self::finish_returning(pool, text).await.map(drop) })
    }

    /// Like [`finish`](Self::finish), but returns the rows.
    fn finish_returning(
        pool: &AtPool<Self>,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<Self::Row>, PhaseTwoError>>;

    /// Like [`finish_returning`](Self::finish_returning), for several writes that share one commit.
    fn finish_together(
        pool: &AtPool<Self>,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<Self::Row>, PhaseTwoError>> {
        Self::finish_returning(pool, text)
    }

    /// The SQL that deletes the matching rows and returns their `columns`.
    fn delete_returning(table: &str, condition: &str, columns: &str) -> String {
        format!("DELETE FROM {table} WHERE {condition} RETURNING {columns}")
    }

    /// Writes a message in an open local transaction of this pool.
    fn write_message<'c>(
        _: &AtPool<Self>,
        connection: &'c mut Self::Connection,
        row: NewRow<'_>,
    ) -> BoxFuture<'c, Result<Self::QueryResult, sqlx::Error>> {
        Self::send(connection, outbox::insert::<Self>(row))
    }

    /// Builds a statement that writes a message, to be sent together with the COMMIT of a
    /// transaction that is not a branch. Returns `None` if the message must be written immediately.
    fn defer_message<'c>(
        _: &'c AtPool<Self>,
        _: &'c mut PooledConnection<Self>,
        _: &'c Message,
    ) -> BoxFuture<'c, Result<Option<String>, sqlx::Error>> {
        Box::pin(async { Ok(None) })
    }

    /// Whether the error says that there is no such table.
    fn is_no_table(error: &sqlx::Error) -> bool;

    /// Why the database keeps refusing a write; `None` if the statement may work when it is simply
    /// repeated.
    fn refusal(error: &sqlx::Error) -> Option<Refusal>;

    /// Begins a local transaction on a phase-two connection, and runs `text` in it.
    fn open(pool: &AtPool<Self>, text: String) -> BoxFuture<'_, Opened<Self>>;

    /// Begins a local transaction on an application connection from the pool `of`, with `lock_wait`
    /// as its lock wait timeout.
    fn begin_try<'c>(
        pool: &'c AtPool<Self>,
        pooled: &'c mut PooledConnection<Self>,
        of: &'c Pool<Self>,
        lock_wait: Duration,
    ) -> BoxFuture<'c, Result<Begun<Self>, Error>>;

    /// Runs the transaction's final INSERT into one of Accede's tables and commits durably, unless
    /// the database rejects that row.
    fn commit_with<'c>(
        pooled: &'c mut PooledConnection<Self>,
        xid: Xid,
        begun: &'c Begun<Self>,
        insert: String,
    ) -> BoxFuture<'c, Result<(), NotCommitted>>;

    /// The SQL for a durable commit. The argument is whether the transaction came from
    /// [`begin_try`](Self::begin_try).
    fn commit_fenced(_is_try: bool) -> &'static str {
        "COMMIT"
    }

    /// Sends SQL that ends with a commit, which is durable when this returns.
    fn send_commit(
        connection: &mut Self::Connection,
        text: String,
    ) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(async { Self::send(connection, text).await.map(drop) })
    }

    /// Follows the commit of a fence that was already closed, on a server where such a commit writes
    /// nothing and so does not wait for the standby.
    fn confirm_repeat(_: &mut Self::Connection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Waits until a failover can no longer lose what is visible now. It must come between finding
    /// another transaction's row and acting on it outside the database.
    fn await_standby(_: &AtPool<Self>) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Rolls back a phase-two connection so that it can be reused.
    fn roll_back_for_reuse(pooled: &mut PooledConnection<Self>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // The connection is closed if this fails, which rolls back as well.
            let _ = pooled.roll_back().await;
        })
    }

    /// Converts a database error into a phase-two error.
    fn failure(error: &sqlx::Error) -> PhaseTwoError;

    /// Converts a handler's database error. The error never marks the branch as stuck, because only
    /// the handler knows whether a failure is permanent.
    fn failure_of_handler(error: &sqlx::Error) -> PhaseTwoError {
        match Self::failure(error) {
            PhaseTwoError::Stuck { .. } => PhaseTwoError::Failed {
                reason: accede_connect::explain(error),
            },
            other => other,
        }
    }
}

/// Runs `work` with a timeout, in case the database does not respond. After a timeout, the
/// connection must be closed.
pub(crate) async fn answered<T>(
    work: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, sqlx::Error> {
    tokio::time::timeout(DATABASE_SILENCE, work)
        .await
        .unwrap_or_else(|_| {
            let text = format!("the database did not respond within {DATABASE_SILENCE:?}");
            Err(std::io::Error::new(std::io::ErrorKind::TimedOut, text).into())
        })
}

/// Implements [`OwnTables::query_pool`] for database servers. An unresponsive connection is closed rather
/// than returned to the pool, which would wait for it without a timeout.
pub(crate) async fn look_over_network<DB: Dialect>(
    pool: &Pool<DB>,
    text: String,
) -> Result<Vec<DB::Row>, sqlx::Error> {
    query_and_release(PooledConnection::<DB>::new(pool.acquire().await?), text).await
}

/// Like [`look_over_network`], on a connection that is already acquired.
pub(crate) async fn query_and_release<DB: Dialect>(
    mut pooled: PooledConnection<DB>,
    text: String,
) -> Result<Vec<DB::Row>, sqlx::Error> {
    pooled.mark_dirty();
    let rows = answered(DB::fetch_rows(pooled.get(), text)).await;
    if matches!(rows, Ok(_) | Err(sqlx::Error::Database(_))) {
        pooled.clean();
    }
    rows
}
