//! This crate's error type.

pub(crate) mod codes;
pub(crate) mod sqlx_form;

use std::{sync::Arc, time::Duration};

use accede_link::foreign_error::ForeignError;
use accede_proto::Xid;

use crate::registrar::Refused;

/// An error that can occur between a statement and the end of its branch.
///
/// sqlx's interfaces return it wrapped in [`sqlx::Error`]; use [`Error::from_sqlx`] to extract it.
/// sqlx prefixes it with "error in Any driver mapping", because that is its only variant for
/// third-party errors, so display the result of `from_sqlx` instead.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The coordinator refused the branch, or could not be reached in time. The branch is rolled
    /// back locally.
    ///
    /// Remedy: Look up the refusal's code. If `is_retryable` returns true, retry the local
    /// transaction, which `AtPool::run` does automatically. Otherwise, follow the refusal's
    /// message.
    #[error(transparent)]
    Refused(#[from] Refused),

    /// The statement cannot be undone exactly, so it was not run. The transaction can continue
    /// without it.
    ///
    /// Remedy: Rewrite the statement as the message advises.
    #[error("this statement cannot run inside a global transaction: {part}; {advice}")]
    Statement {
        /// The unsupported part of the statement.
        part: String,
        /// What to do instead.
        advice: String,
    },

    /// Changes to the table cannot be undone exactly, so the statement was not run.
    ///
    /// Remedy: Change the table or the pool's settings as the message advises.
    #[error("table {table} cannot be written inside a global transaction: {part}; {advice}")]
    Table {
        /// The table, with its schema.
        table: String,
        /// The unsupported property of the table.
        part: String,
        /// What to do instead.
        advice: String,
    },

    /// The operation requires a global transaction, but none is active in this task. Nothing was
    /// done.
    ///
    /// Remedy: Begin a global transaction first, or join the caller's with the middleware in
    /// `accede_rm_agent::propagate`.
    #[error(
        "{what} requires a global transaction, but none is active in this task: begin one \
         first, or join the caller's with the layer in accede_rm_agent::propagate"
    )]
    NoTransaction {
        /// The operation that was attempted.
        what: String,
    },

    /// A write has neither an XID nor a mark, so it may have lost its global transaction. Nothing was
    /// written. This is a bug in the application, so a retry does not help.
    ///
    /// Remedy: Start a request's task with `spawn_in_transaction` or `carry`, cover the route with
    /// `accede.layer()`, and call it through `accede.http(…)` or `StrictGrpcXid`. Wrap work that needs
    /// no transaction in `job`, or in `local` if it must survive a rollback.
    #[error(
        "a write to {}{resource} has no XID and no mark, so it was refused. If it belongs to a global \
         transaction, start its task with `spawn_in_transaction` or `carry`, cover its route with \
         `accede.layer()` (in axum, routes added after `.layer(…)` are not covered), and call that \
         route through `accede.http(…)` or StrictGrpcXid. Otherwise wrap it in `job`, or in `local` \
         if it must survive a rollback, runs in `suspend`, or its pool has `require_transaction()`",
        .table.as_ref().map(|table| format!("the table {table} in ")).unwrap_or_default()
    )]
    WriteOutsideTransaction {
        /// The database's resource name.
        resource: Arc<str>,
        /// The table, if the statement names it.
        table: Option<String>,
    },

    /// A statement would begin, end or prepare the local transaction of an XA branch, which this
    /// library manages. It was not run, and the transaction can continue without it.
    ///
    /// Remedy: Remove the statement, and call the transaction's `commit` or `rollback` method
    /// instead.
    #[error(
        "{command} is not allowed as a statement in an XA transaction: call the transaction's \
         commit or rollback method instead"
    )]
    TransactionControl {
        /// The SQL command that was refused.
        command: String,
    },

    /// Prepared transactions are disabled in the database, so XA is unavailable. Nothing was done.
    ///
    /// Remedy: Set `max_prepared_transactions` in `postgresql.conf` to at least the number of
    /// branches that can be open concurrently, for example to `max_connections`, and restart the
    /// server.
    #[error(
        "prepared transactions are disabled in the database of {resource} \
         (max_prepared_transactions = 0): set max_prepared_transactions in postgresql.conf to \
         at least the number of branches that can be open concurrently, for example to \
         max_connections, and restart the server"
    )]
    PreparedOff {
        /// The database's resource name.
        resource: Arc<str>,
    },

    /// The database has reached `max_prepared_transactions`. The branch is rolled back.
    ///
    /// Remedy: Retry once other prepared transactions have finished. If the error persists, finish
    /// the abandoned transactions in `pg_prepared_xacts`, or raise `max_prepared_transactions` and
    /// restart the server.
    #[error(
        "the database of {resource} has reached max_prepared_transactions: {}; finish \
         any abandoned transactions in pg_prepared_xacts, or raise max_prepared_transactions \
         and restart the server",
        accede_connect::explain(.source)
    )]
    PreparedFull {
        /// The database's resource name.
        resource: Arc<str>,
        /// The database's error.
        #[source]
        source: sqlx::Error,
    },

    /// The work exceeds one of this crate's limits, which the message names. The branch is rolled
    /// back.
    ///
    /// Remedy: Split the work into several transactions, or send smaller arguments or messages.
    #[error("{what} is above the limit of {limit}; split the work into several transactions")]
    TooLarge {
        /// What is too large, with its size.
        what: String,
        /// The limit, in the unit that `what` names.
        limit: usize,
    },

    /// The table's definition changed after the agent had read it. The local transaction must be
    /// rolled back.
    ///
    /// Remedy: Retry the local transaction. `AtPool::run` does this automatically.
    #[error("the definition of table {table} changed concurrently; retry the local transaction")]
    TableChanged {
        /// The table.
        table: String,
    },

    /// A row changed in a way that cannot be undone. The branch is rolled back.
    ///
    /// Remedy: Change the statement or the session setting that causes the problem named in the
    /// message.
    #[error("a row of {table} cannot be undone: {reason}")]
    Row {
        /// The table.
        table: String,
        /// What happened to the row.
        reason: String,
    },

    /// Rows appeared or disappeared between two steps of a statement, so its exact effect is
    /// unknown. The branch is rolled back.
    ///
    /// Remedy: Retry the local transaction. `AtPool::run` does this automatically. A retry does not
    /// help if rows of the same statement conflict with each other; split the statement in that
    /// case.
    #[error(
        "rows of {table} appeared or disappeared while a statement ran ({what}); retry the \
         local transaction"
    )]
    RowsMoved {
        /// The table.
        table: String,
        /// The mismatch that was detected.
        what: String,
    },

    /// Another transaction's rollback restored one of the branch's rows after this transaction had
    /// read from the database, so the branch may have built on an undone value. It is rolled back.
    ///
    /// Remedy: Read the rows again, and repeat the work with the new values. `AtPool::run` does this
    /// automatically if its closure queries the tables that it overwrites.
    #[error(
        "the rollback of transaction {undone} restored a row after this transaction may have read \
         it; read again, and retry the local transaction with the new values"
    )]
    StaleRead {
        /// The transaction that was rolled back.
        undone: Xid,
        /// Whether running the local transaction again also repeats the read.
        is_read_again: bool,
    },

    /// An escrow column would go out of bounds. The branch is rolled back.
    ///
    /// Remedy: Request a smaller amount, or retry after other transactions have released some of
    /// it.
    #[error("{table}.{column} would become {value}, but must be between {lower} and {upper}")]
    OutOfBounds {
        /// The table.
        table: String,
        /// The column.
        column: String,
        /// The value that the column would have.
        value: i64,
        /// The minimum allowed value.
        lower: i64,
        /// The maximum allowed value.
        upper: i64,
    },

    /// Another local transaction kept a row lock in the database for longer than the branch's lock
    /// timeout, or `NOWAIT` hit a lock. The branch can only roll back.
    ///
    /// Remedy: Roll back, and retry once the other transaction has ended. To wait longer, raise the
    /// pool's `lock_wait`.
    #[error("a row is locked in the database by another local transaction: {}", accede_connect::explain(.source))]
    LocalLockTimedOut {
        /// The database's error.
        #[source]
        source: sqlx::Error,
    },

    /// The pool could not provide a database connection within its acquire timeout. Nothing was
    /// done. Where sqlx's error is expected, this is logged and `PoolTimedOut` is returned.
    ///
    /// Remedy: Fix the cause that the message names, then retry. If all connections were in use,
    /// raise the pool's `max_connections` or `acquire_timeout`.
    #[error("no connection to the database of {resource} within {waited:?}: {reason}")]
    NoConnection {
        /// The database's resource name.
        resource: Arc<str>,
        /// How long the caller waited.
        waited: Duration,
        /// Why no connection was available, and what to do.
        reason: String,
    },

    /// An earlier statement failed or was canceled, so the local transaction can only roll back.
    ///
    /// Remedy: Roll back the local transaction, deal with the earlier failure, and start a new one.
    #[error("the local transaction can only roll back: {reason}")]
    Broken {
        /// The earlier failure.
        reason: String,
    },

    /// The local commit came too late, and the coordinator no longer waits for it. The branch is
    /// rolled back, and the global transaction will be too.
    ///
    /// Remedy: Retry the work in a new global transaction. If this recurs, find out what delays the
    /// commit, or raise the transaction's timeout.
    #[error("the branch of transaction {xid} missed its commit deadline and was rolled back")]
    GaveUp {
        /// The transaction.
        xid: Xid,
    },

    /// The global transaction was rolled back in this database before the branch committed. The
    /// branch is rolled back too.
    ///
    /// Remedy: Run `accede tx why XID` to find out why it rolled back, and retry the work in a new
    /// global transaction.
    #[error("transaction {xid} was rolled back in this database before its branch could commit")]
    RolledBackMeanwhile {
        /// The transaction.
        xid: Xid,
    },

    /// The outcome of the local commit is unknown. The agent has reported this to the coordinator,
    /// which rolls back the global transaction.
    ///
    /// Remedy: Do not retry the local transaction. Check the connection to the database, and retry
    /// the work in a new global transaction.
    #[error(
        "the outcome of the local commit in transaction {xid} is unknown: {reason}; the \
         transaction will roll back"
    )]
    CommitUnknown {
        /// The transaction.
        xid: Xid,
        /// The connection's error.
        reason: String,
    },

    /// Accede's tables in the database are missing or differ from what this version requires. The
    /// operation that needs them fails.
    ///
    /// Remedy: Run `accede schema create URL` against the database, or apply the shipped migration.
    #[error(
        "{reason}; run `accede schema create URL` against this database, or apply the shipped migration"
    )]
    Schema {
        /// What is missing or different.
        reason: String,
    },

    /// The database belongs to a different cluster than the agent, so no branch can register on it.
    ///
    /// Remedy: Connect the agent to the coordinator of the database's cluster. If that coordinator
    /// is permanently gone, move the database with `accede schema adopt URL`.
    #[error(
        "this database belongs to cluster {found}, not to {expected}; connect the agent to \
         the coordinator of {found}, or, if that one is permanently gone, move the database \
         with `accede schema adopt URL`"
    )]
    OtherCluster {
        /// The cluster that the database belongs to.
        found: uuid::Uuid,
        /// The cluster that the agent is connected to.
        expected: uuid::Uuid,
    },

    /// The database has seen a higher fencing token for the lock, so the caller has lost it. The
    /// local transaction cannot commit.
    ///
    /// Remedy: Stop the work and roll back. To continue, acquire the lock again and use its new
    /// token.
    #[error(
        "token {token} of the lock {name:?} is refused: a later holder has token {highest}; stop the work, the lock is lost"
    )]
    Fenced {
        /// The lock.
        name: String,
        /// The caller's fencing token.
        token: u64,
        /// The highest token that the database has seen.
        highest: u64,
    },

    /// A builder setting or an argument is missing or invalid, or the broker cannot be used. The
    /// call had no effect.
    ///
    /// Remedy: Correct the setting or the argument that the message names.
    #[error("{0}")]
    Configuration(String),

    /// The database returned an error, or the connection to it failed. The operation that the
    /// message names did not complete.
    ///
    /// Remedy: If `is_retryable` returns true, roll back and retry the local transaction.
    /// Otherwise, fix the cause given in the database's error.
    #[error("{doing}: {}", accede_connect::explain(.source))]
    Database {
        /// The operation that failed.
        doing: &'static str,
        /// The error from sqlx.
        #[source]
        source: sqlx::Error,
    },
}

impl Error {
    /// Returns this crate's error if `error` wraps one.
    #[must_use]
    pub fn from_sqlx(error: &sqlx::Error) -> Option<&Self> {
        match error {
            sqlx::Error::AnyDriverError(inner) => inner.downcast_ref(),
            sqlx::Error::Database(inner) => inner.source()?.downcast_ref(),
            _ => None,
        }
    }

    /// Whether rolling back and retrying the local transaction may succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Refused(refused) => refused.is_retryable(),
            Self::TableChanged { .. }
            | Self::RowsMoved { .. }
            | Self::StaleRead { .. }
            | Self::PreparedFull { .. } => true,
            Self::Database { source, .. } => is_retryable(source),
            _ => false,
        }
    }

    pub(crate) fn database(doing: &'static str) -> impl FnOnce(sqlx::Error) -> Self {
        move |source| Self::Database { doing, source }
    }

    /// Returns a function that wraps a sqlx error as `Error::Database`, unless it already holds an
    /// error of this crate, which it then unwraps.
    pub(crate) fn own_or_database(doing: &'static str) -> impl FnOnce(sqlx::Error) -> Self {
        move |source| match source {
            sqlx::Error::AnyDriverError(own) if own.is::<Self>() => {
                *own.downcast().expect("its type was checked")
            }
            source => Self::Database { doing, source },
        }
    }
}

#[doc(hidden)]
impl From<accede_at::Error> for Error {
    fn from(error: accede_at::Error) -> Self {
        match error {
            accede_at::Error::Table {
                table,
                part,
                advice,
            } => Self::Table {
                table,
                part,
                advice,
            },
            accede_at::Error::TableChanged { table } => Self::TableChanged { table },
            accede_at::Error::Row { table, reason } => Self::Row { table, reason },
            accede_at::Error::TooLarge { what, limit } => Self::TooLarge { what, limit },
            accede_at::Error::OutOfBounds {
                table,
                column,
                value,
                lower,
                upper,
            } => Self::OutOfBounds {
                table,
                column,
                value,
                lower,
                upper,
            },
        }
    }
}

impl From<accede_brokers::Error> for Error {
    fn from(error: accede_brokers::Error) -> Self {
        Self::Configuration(error.to_string())
    }
}

impl From<Error> for sqlx::Error {
    fn from(error: Error) -> Self {
        match error {
            // Return sqlx's own errors unwrapped, so that callers can match on them.
            Error::Database { source, .. } => source,
            other => sqlx::Error::AnyDriverError(Box::new(other)),
        }
    }
}

/// Lets a `#[global_transaction]` function return `sqlx::Error`. The client's error can be downcast
/// from the variant that holds this crate's.
impl ForeignError<Error> for sqlx::Error {
    fn convert_error(error: Box<dyn std::error::Error + Send + Sync>) -> Self {
        Self::AnyDriverError(error)
    }
}

/// Whether rolling back and retrying a local transaction that failed with `error` may succeed.
///
/// This is the case for a transient refusal from the coordinator, a serialization failure or
/// deadlock in the database, and another connection's write lock in SQLite.
#[must_use]
pub fn is_retryable(error: &sqlx::Error) -> bool {
    if let Some(own) = Error::from_sqlx(error) {
        return own.is_retryable();
    }
    codes::postgres::is_retryable(error)
        || codes::mariadb::has_older_snapshot(error)
        || codes::sqlite::is_busy(error)
}

pub(crate) fn sql_state(error: &sqlx::Error) -> Option<String> {
    Some(error.as_database_error()?.code()?.into_owned())
}

/// Creates a database error from a failure of which only the message is known.
pub(crate) fn failed_while(doing: &'static str, reason: String) -> Error {
    Error::database(doing)(sqlx::Error::Io(std::io::Error::other(reason)))
}
