//! AT on SQLite.
//!
//! One file, one writer at a time: a branch takes the database's write lock with its
//! first statement and so sees nobody else's changes until it ends. Which rows change
//! is not read from the statement: temporary triggers of this library's connections
//! note every row as it was, whatever changes it: the statement, other triggers, foreign
//! keys. What they write and where is read from the program that SQLite makes of the
//! statement (`EXPLAIN`), so nothing that writes runs unseen.

mod branch;
mod builder;
mod capture;
mod catalog;
mod changes;
mod connection;
mod dialect;
mod missed;
mod own_tables;
pub(crate) mod phase_two;
mod plan;
mod pool;
mod read_only;
mod rows;
#[cfg(feature = "schema")]
pub(crate) mod schema;
mod session;
mod start_check;
mod write_queue;

use sqlx::Sqlite;
use sqlx_sqlite::SqliteError;

type Branch = super::transaction::branch::Branch<Sqlite>;
type Statement = super::transaction::statement::Statement<Sqlite>;
type Step = super::dialect::Step<Sqlite>;

/// A pool of connections to one SQLite database whose transactions take part in
/// global ones. Cheap to clone; all clones share the connections.
///
/// `&AtPool` is itself an sqlx executor: a lone statement of a global transaction is a
/// branch of its own, and runs again by itself when it was refused for a passing
/// reason.
///
/// What differs from `SqlitePool` while the task works for a global transaction:
///
/// - A transaction takes the database's write lock with its first statement (`BEGIN
///   IMMEDIATE`), even if it only reads. So there is one branch at a time; others wait
///   in `begin`'s first statement, for as long as `lock_wait` says.
/// - Statements that cannot be undone exactly are refused before they run, with
///   [`Error::Statement`](crate::Error::Statement) or [`Error::Table`](crate::Error::Table).
/// - A failed statement leaves only a rollback, of the transaction or to a savepoint.
/// - Branches run on connections of their own, which are as many as the plain ones and
///   always synchronise fully. `total_changes()` counts this library's notes too.
pub type AtPool = super::pool::AtPool<Sqlite>;

/// Collects the settings of an [`AtPool`] on SQLite.
pub type AtPoolBuilder = super::pool::builder::AtPoolBuilder<Sqlite>;

/// A local transaction on a connection of an [`AtPool`].
pub type AtTransaction = super::transaction::AtTransaction<Sqlite>;

/// What the statements of an [`AtTransaction`] run on: `&mut *tx`.
pub type AtConnection = super::transaction::AtConnection<Sqlite>;

/// A part of an [`AtTransaction`] that can be rolled back alone.
pub type AtSavepoint<'t> = super::transaction::savepoint::AtSavepoint<'t, Sqlite>;

/// SQLite's extended number of an error; `None` if it comes from somewhere else.
pub(crate) fn error_number(error: &sqlx::Error) -> Option<i32> {
    let database = error.as_database_error()?;
    database
        .try_downcast_ref::<SqliteError>()
        .and_then(|error| sqlx::error::DatabaseError::code(error)?.parse().ok())
}

/// Whether another connection has the database's write lock.
pub(crate) fn is_busy(error: &sqlx::Error) -> bool {
    matches!(error_number(error).map(|number| number & 0xff), Some(5 | 6))
}

/// `SQLITE_CONSTRAINT_NOTNULL`.
const NOT_NULL: i32 = 1299;
/// `SQLITE_CONSTRAINT_PRIMARYKEY`, `…_UNIQUE`, `…_ROWID`.
const NOT_UNIQUE: [i32; 3] = [1555, 2067, 2579];
/// `SQLITE_CONSTRAINT_FOREIGNKEY`.
const FOREIGN_KEY: i32 = 787;
/// `SQLITE_CONSTRAINT_CHECK`.
const CHECK: i32 = 275;
/// The low byte of all errors of constraints.
const CONSTRAINT: i32 = 19;

/// A local transaction on SQLite in which a handler does its work.
pub type FencedTransaction = super::tables::fence::FencedTransaction<Sqlite>;

#[cfg(test)]
mod tests;
