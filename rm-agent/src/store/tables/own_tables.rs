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
use crate::store::{
    dialect::Dialect,
    phase_two::finish::{BranchKey, PhaseTwoError},
    pool::{AtPool, connection::PooledConnection},
    transaction::outcome::NotCommitted,
};
use crate::{at::names::HOW_TO_PUBLISH, error::Error, limits::DATABASE_SILENCE, message::Message};

/// A branch that changed one of these tables would change its own record. Not so with `accede_inbox`
/// and `accede_answer`: what a branch notes there is taken back when it is undone.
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

/// All of this library's tables, as the list of an `IN`.
#[cfg(feature = "schema")]
pub(in crate::store) fn all_names() -> String {
    format!("'{}', 'accede_inbox', 'accede_answer'", NAMES.join("', '"))
}

/// Whether one of this library's tables has this name.
#[cfg(feature = "schema")]
pub(in crate::store) fn is_own(table: &str) -> bool {
    obstacle(table).is_some() || matches!(table, "accede_inbox" | "accede_answer")
}

/// What keeps a branch from writing a table of this name, and what to do, if it is one of this library's.
pub(in crate::store) fn obstacle(table: &str) -> Option<(&'static str, &'static str)> {
    let own = NAMES.iter().find(|own| **own == table)?;
    let advice = match *own {
        "accede_outbox" => HOW_TO_PUBLISH,
        _ => "do not write to it inside global transactions",
    };
    Some(("it is one of Accede's own tables", advice))
}

/// What is known of a local transaction that must end with a row of ours.
#[derive(Debug)]
pub(in crate::store) struct Begun<DB: OwnTables> {
    /// When the answer to its beginning was received.
    pub(in crate::store) at: Instant,
    /// The session in the database that runs it.
    pub(in crate::store) backend: Option<i64>,
    pub(in crate::store) own: DB::Begun,
}

/// A connection with an open local transaction, and what was shown there.
pub(in crate::store) type Opened<DB> =
    Result<(PooledConnection<DB>, Vec<<DB as Database>::Row>), PhaseTwoError>;

/// Why a database refuses a write, and will go on refusing it.
pub(in crate::store) enum Refusal {
    /// The user lacks a privilege.
    Privilege {
        /// A statement that returns the user's name as `GRANT` takes it.
        find_grantee: &'static str,
    },
    ReadOnly,
    /// The agent turns row-level security off, so that a policy fails a statement instead of hiding rows.
    RowSecurity,
    /// A trigger or a constraint, for example.
    Other,
}

/// How a database is told about these tables.
pub(in crate::store) trait OwnTables: Dialect {
    /// What a local transaction remembers of its beginning.
    type Begun: std::fmt::Debug + Send + Sync;

    /// The time now, as the tables keep it.
    const NOW: &'static str;

    /// Behind a SELECT of a row that this transaction has locked: shows it as it is, not as it was.
    const AS_LOCKED: &'static str = "";

    /// Precedes the statements that commit a handler's transaction, and fails if the database has rolled
    /// that back, after a deadlock that the handler ignored for example.
    const STILL_OPEN: &'static str = "";

    /// Whether a rollback restores a table, however it was created or altered.
    const ALWAYS_ROLLS_BACK: bool = true;

    /// A table's name in a statement of an application's connection, which may have gone elsewhere.
    fn table(pool: &AtPool<Self>, name: &str) -> String;

    /// A statement that yields a row if there is this table, and never fails: servers write failures into
    /// their logs.
    fn find_table(name: &'static str) -> String;

    /// A text in a statement, whatever is in it.
    fn text(text: &str) -> String;

    /// Bytes in a statement.
    fn bytes(bytes: &[u8]) -> String;

    /// A text in a form that can be read as bytes, even if it is not valid UTF-8.
    fn as_bytes(text: &str) -> String {
        text.to_owned()
    }

    /// How many milliseconds ago the time in this column was; NULL if it is not a valid time.
    fn age_ms(column: &str) -> String;

    /// Whether the time in this column was at least so long ago.
    fn is_older(column: &str, age: Duration) -> String;

    /// The time so long after now.
    fn after(time: Duration) -> String;

    /// The time so long before now, in a form that an index can be searched for.
    fn before(time: Duration) -> String;

    /// Behind an INSERT into a table with this column: nothing happens if the row's key is taken.
    fn unless_taken(_column: &str) -> String {
        "ON CONFLICT DO NOTHING".to_owned()
    }

    /// Behind an INSERT into a table whose key is `name`: if there is such a row, it is locked, and this
    /// column gets the value, in which it stands as `old`.
    fn or_set(table: &str, column: &str, value: &dyn Fn(&str) -> String) -> String {
        let value = value(&format!("{table}.{column}"));
        format!("ON CONFLICT (name) DO UPDATE SET {column} = {value}")
    }

    /// Deletes about so many of the rows that meet a condition, in a table whose key begins with `key`.
    fn delete_some(table: &str, key: &str, condition: &str, rows: usize) -> String {
        format!(
            "DELETE FROM {table} WHERE {condition} \
             AND {key} IN (SELECT {key} FROM {table} WHERE {condition} LIMIT {rows})"
        )
    }

    /// The `message_id` of a row in a statement, as it was read.
    fn message_id(text: &str) -> String {
        match text
            .bytes()
            .all(|byte| byte.is_ascii_hexdigit() || byte == b'-')
        {
            true => format!("'{text}'"),
            false => Self::text(text),
        }
    }

    /// Whether a row of the table is one of these, which are at least one.
    fn is_one_of(rows: &[RowKey]) -> String {
        let pair = |row: &RowKey| format!("({}, {})", row.id, Self::message_id(&row.message_id));
        let pairs: Vec<String> = rows.iter().map(pair).collect();
        format!("(id, message_id) IN ({})", pairs.join(", "))
    }

    /// Deletes messages, without a wait for others that insert. They may be back after a crash.
    fn delete_messages(table: &str, rows: &[RowKey]) -> String {
        let ids: Vec<String> = rows.iter().map(|row| row.id.to_string()).collect();
        let (ids, same) = (ids.join(", "), Self::is_one_of(rows));
        format!("DELETE FROM {table} WHERE id IN ({ids}) AND {same}")
    }

    /// The time now, or NULL, which the tables refuse, if more than this has passed since the local
    /// transaction began.
    fn in_time(begun: &Begun<Self>, left: Duration) -> String;

    /// Writes a row with this key, or locks the one that is there, and shows its `status`.
    fn enter(insert: String, table: &str, key: BranchKey) -> String;

    /// Whether a row is of one of these branches.
    fn is_of_branches(table: &str, branches: &[BranchKey]) -> String;

    /// Whether every local transaction that is open has begun after the time in this column.
    fn nobody_is_older(column: &str) -> String;

    /// Runs a lone statement on one of the connections that finish branches.
    fn look(pool: &Pool<Self>, text: String) -> BoxFuture<'_, Result<Vec<Self::Row>, sqlx::Error>>;

    /// Runs a statement that finishes branches. Durable when it returns.
    fn finish(pool: &AtPool<Self>, text: String) -> BoxFuture<'_, Result<(), PhaseTwoError>> {
        Box::pin(async { Self::finish_returning(pool, text).await.map(drop) })
    }

    /// The same, with the rows that it returns.
    fn finish_returning(
        pool: &AtPool<Self>,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<Self::Row>, PhaseTwoError>>;

    /// Deletes the rows that meet a condition, and returns these columns of them.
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

    /// A statement that writes a message, to be sent in one text with the COMMIT of a transaction that
    /// is not a branch. `None`: the message must be written at once.
    fn defer_message<'c>(
        _: &'c AtPool<Self>,
        _: &'c mut PooledConnection<Self>,
        _: &'c Message,
    ) -> BoxFuture<'c, Result<Option<String>, sqlx::Error>> {
        Box::pin(async { Ok(None) })
    }

    /// Whether the error says that there is no such table.
    fn is_no_table(error: &sqlx::Error) -> bool;

    /// `None` if the statement may work when it is simply repeated.
    fn refusal(error: &sqlx::Error) -> Option<Refusal>;

    /// Opens a local transaction on a connection that finishes branches, and runs a text in it.
    fn open(pool: &AtPool<Self>, text: String) -> BoxFuture<'_, Opened<Self>>;

    /// Opens a local transaction on a connection of the application's, which belongs to this pool,
    /// whose waits for locks end with `patience`.
    fn begin_try<'c>(
        pool: &'c AtPool<Self>,
        pooled: &'c mut PooledConnection<Self>,
        of: &'c Pool<Self>,
        patience: Duration,
    ) -> BoxFuture<'c, Result<Begun<Self>, Error>>;

    /// Runs this last INSERT and commits, durably, unless the row is refused.
    fn commit_with<'c>(
        pooled: &'c mut PooledConnection<Self>,
        xid: Xid,
        begun: &'c Begun<Self>,
        insert: String,
    ) -> BoxFuture<'c, Result<(), NotCommitted>>;

    /// The text that commits, durably. `is_try`: it began as such.
    fn commit_fenced(_is_try: bool) -> &'static str {
        "COMMIT"
    }

    /// Frees a connection that finishes branches.
    fn give_back(pooled: &mut PooledConnection<Self>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // The connection is closed if this fails, which rolls back as well.
            let _ = pooled.roll_back().await;
        })
    }

    /// What the database said, as phase two takes it.
    fn failure(error: &sqlx::Error) -> PhaseTwoError;

    /// The same of what a handler ran into. Never stuck: only the handler knows what is definite.
    fn failure_of_handler(error: &sqlx::Error) -> PhaseTwoError {
        match Self::failure(error) {
            PhaseTwoError::Stuck { .. } => PhaseTwoError::Failed {
                reason: error.to_string(),
            },
            other => other,
        }
    }
}

/// Gives up on a database that does not respond. The connection must be closed afterwards.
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

/// [`OwnTables::look`] across a network. A connection that is silent never returns to the pool,
/// which would wait for it without a timeout.
pub(in crate::store) async fn look_over_network<DB: Dialect>(
    pool: &Pool<DB>,
    text: String,
) -> Result<Vec<DB::Row>, sqlx::Error> {
    let mut pooled = PooledConnection::new(pool.acquire().await?);
    pooled.mark_dirty();
    let rows = answered(DB::ask(pooled.get(), text)).await;
    if matches!(rows, Ok(_) | Err(sqlx::Error::Database(_))) {
        pooled.clean();
    }
    rows
}

/// Digits of bytes.
pub(in crate::store) fn hex(bytes: &[u8]) -> String {
    let mut digits = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        for digit in [byte >> 4, byte & 15] {
            digits.push(char::from(b"0123456789abcdef"[usize::from(digit)]));
        }
    }
    digits
}
