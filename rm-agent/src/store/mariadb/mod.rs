//! AT and XA on MariaDB and MySQL.

mod begin;
mod branch;
mod builder;
mod catalog;
mod change;
pub(crate) mod codes;
mod connection;
mod dialect;
mod failure;
mod images;
mod insert;
mod keys;
mod locking;
mod missed;
mod own_tables;
pub(crate) mod phase_two;
mod plan;
mod pool;
mod record;
mod run;
#[cfg(feature = "schema")]
pub(crate) mod schema;
mod server;
mod session;
mod start_check;
mod triggers;
mod xa;

use sqlx::MySql;

use codes::error_number;

type Branch = super::transaction::branch::Branch<MySql>;
type Statement = super::transaction::statement::Statement<MySql>;
type Step = super::dialect::Step<MySql>;

/// A pool of connections to one MariaDB or MySQL database whose transactions take part in
/// global ones. Cheap to clone; all clones share the connections.
///
/// `&AtPool` is itself an sqlx executor: a lone statement of a global transaction is a
/// branch of its own, and runs again by itself when it was refused for a passing
/// reason.
///
/// What differs from `MySqlPool` while the task works for a global transaction:
///
/// - Rows of `INSERT … RETURNING` carry further columns at their end,
///   `accede_after0`, …; rows of `SELECT … FOR UPDATE` carry `accede_lock0`, ….
///   Ignore them.
/// - Statements that cannot be undone exactly are refused before they run, with
///   [`Error::Statement`](crate::Error::Statement) or [`Error::Table`](crate::Error::Table).
/// - After a deadlock or a lock time-out, only a rollback is left.
/// - `UPDATE` and `DELETE` lock and read their rows first, then change just these.
/// - A new trigger, foreign key or unique index is noticed within
///   [`METADATA_RECHECK`](crate::limits::METADATA_RECHECK).
///
/// A `TEMPORARY TABLE` hides the table of its name from this library as well: make none
/// with the name of a table that branches write.
pub type AtPool = super::pool::AtPool<MySql>;

/// Collects the settings of an [`AtPool`] on MariaDB.
pub type AtPoolBuilder = super::pool::builder::AtPoolBuilder<MySql>;

/// A local transaction on a connection of an [`AtPool`].
pub type AtTransaction = super::transaction::AtTransaction<MySql>;

/// What the statements of an [`AtTransaction`] run on: `&mut *tx`.
pub type AtConnection = super::transaction::AtConnection<MySql>;

/// A part of an [`AtTransaction`] that can be rolled back alone.
pub type AtSavepoint<'t> = super::transaction::savepoint::AtSavepoint<'t, MySql>;

/// A pool of XA transactions, over the connections of an [`AtPool`].
pub type XaPool = super::xa::pool::XaPool<MySql>;

/// A local transaction on a connection of an [`XaPool`].
pub type XaTransaction = super::xa::transaction::XaTransaction<MySql>;

/// What the statements of an [`XaTransaction`] run on: `&mut *tx`.
pub type XaConnection = super::xa::transaction::XaConnection<MySql>;

/// A local transaction on MariaDB in which a handler does its work.
pub type FencedTransaction = super::tables::fence::FencedTransaction<MySql>;

#[cfg(test)]
mod tests;
