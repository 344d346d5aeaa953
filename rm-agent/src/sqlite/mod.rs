//! AT on SQLite.
//!
//! SQLite allows one writer at a time. A branch takes the write lock with its first statement, so
//! it sees no other changes until it ends. Changed rows are not inferred from the statement:
//! temporary triggers on this library's connections capture every before image, whether the
//! statement, another trigger or a foreign key makes the change. The tables that a statement writes
//! are read from its bytecode (`EXPLAIN`), so no write goes unnoticed.

mod branch;
mod builder;
mod capture;
mod catalog;
mod changes;
mod connection;
mod dialect;
mod identity;
mod missed;
mod ordinary;
mod own_tables;
pub(crate) mod phase_two;
mod plan;
mod pool;
mod read_only;
mod rows;
#[cfg(feature = "schema")]
pub(crate) mod schema;
mod searches;
mod session;
mod start_check;
mod write_queue;

use sqlx::Sqlite;

use crate::error::codes::sqlite::{error_number, is_busy};

type Branch = crate::engine::transaction::branch::Branch<Sqlite>;
type Statement = crate::engine::transaction::statement::Statement<Sqlite>;
type Step = crate::engine::dialect::Step<Sqlite>;

/// A connection pool for one SQLite database whose transactions take part in global transactions.
/// Clones are cheap and share the connections.
///
/// `&AtPool` is an sqlx executor. Inside a global transaction, a statement executed directly on the
/// pool is its own branch, and is retried automatically after a transient refusal.
///
/// Inside a global transaction, the pool differs from `SqlitePool` as follows:
///
/// - A transaction takes the database's write lock with its first statement (`BEGIN IMMEDIATE`),
///   even if it only reads. Only one branch runs at a time; the others wait in their first
///   statement for up to `lock_wait`.
/// - Statements that cannot be undone exactly are refused before they run, with
///   [`Error::Statement`](crate::Error::Statement) or [`Error::Table`](crate::Error::Table).
/// - After a failed statement, you can only roll back, either fully or to a savepoint.
/// - Branches run on a separate set of connections, as many as the plain ones, which always use
///   `synchronous = FULL`. `total_changes()` also counts this library's capture rows.
pub type AtPool = crate::engine::pool::AtPool<Sqlite>;

/// Builder for an [`AtPool`] on SQLite.
pub type AtPoolBuilder = crate::engine::pool::builder::AtPoolBuilder<Sqlite>;

/// A local transaction on a connection of an [`AtPool`].
pub type AtTransaction = crate::engine::transaction::AtTransaction<Sqlite>;

/// The connection of an [`AtTransaction`]. Pass it to sqlx as `&mut *tx`.
pub type AtConnection = crate::engine::transaction::AtConnection<Sqlite>;

/// A connection from [`AtPool::acquire`], on which each statement commits by itself.
pub type AtPoolConnection = crate::engine::transaction::AtPoolConnection<Sqlite>;

/// A savepoint in an [`AtTransaction`], which can be rolled back on its own.
pub type AtSavepoint<'t> = crate::engine::transaction::savepoint::AtSavepoint<'t, Sqlite>;

/// `SQLITE_CONSTRAINT_NOTNULL`.
const NOT_NULL: i32 = 1299;
/// `SQLITE_CONSTRAINT_PRIMARYKEY`, `…_UNIQUE`, `…_ROWID`.
const NOT_UNIQUE: [i32; 3] = [1555, 2067, 2579];
/// `SQLITE_CONSTRAINT_FOREIGNKEY`.
const FOREIGN_KEY: i32 = 787;
/// `SQLITE_CONSTRAINT_CHECK`.
const CHECK: i32 = 275;
/// `SQLITE_CONSTRAINT`, the low byte of every constraint error.
const CONSTRAINT: i32 = 19;

/// The local transaction that a handler receives on SQLite.
pub type FencedTransaction = crate::engine::tables::fence::FencedTransaction<Sqlite>;

#[cfg(test)]
mod tests;
