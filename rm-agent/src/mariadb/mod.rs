//! AT and XA on MariaDB and MySQL.

mod begin;
mod branch;
mod builder;
mod cascade;
mod catalog;
mod change;
mod connection;
mod definitions;
mod dialect;
mod failure;
mod images;
mod insert;
mod keys;
mod locking;
mod messages;
mod missed;
mod ordinary;
mod own_tables;
mod phase_two;
mod plan;
mod pool;
mod privileges;
pub(crate) mod proxied;
mod queues;
mod quotes;
mod record;
mod resync;
pub(crate) mod row_count;
mod run;
#[cfg(feature = "schema")]
pub(crate) mod schema;
mod searches;
mod server;
mod session;
mod shared_read;
mod skip_locked;
mod standby;
mod start_check;
mod triggers;
mod undone;
mod view;
mod waiting;
mod xa;

use sqlx::MySql;

use crate::error::codes::mariadb as codes;

use codes::error_number;

type Branch = crate::engine::transaction::branch::Branch<MySql>;
type Statement = crate::engine::transaction::statement::Statement<MySql>;
type Step = crate::engine::dialect::Step<MySql>;

/// A connection pool for one MariaDB or MySQL database whose transactions take part in global
/// transactions. Clones are cheap and share the connections.
///
/// `&AtPool` is an sqlx executor. Inside a global transaction, a statement executed directly on the
/// pool is its own branch, and is retried automatically after a transient refusal.
///
/// Inside a global transaction, the pool differs from `MySqlPool` as follows:
///
/// - Rows from `INSERT … RETURNING` have extra trailing columns (`accede_after0`, …), as do rows
///   from `SELECT … FOR UPDATE` (`accede_lock0`, …). Ignore them.
/// - Statements that cannot be undone exactly are refused before they run, with
///   [`Error::Statement`](crate::Error::Statement) or [`Error::Table`](crate::Error::Table).
/// - After a deadlock or a lock timeout, the transaction can only roll back.
/// - `UPDATE` and `DELETE` first lock and read their rows, then change exactly those rows.
/// - A new trigger, foreign key or unique index is detected within
///   [`METADATA_RECHECK`](crate::limits::METADATA_RECHECK).
///
/// A `TEMPORARY TABLE` shadows the table of the same name for this library too. Do not give one the
/// name of a table that branches write.
pub type AtPool = crate::engine::pool::AtPool<MySql>;

/// Builder for an [`AtPool`] on MariaDB or MySQL.
pub type AtPoolBuilder = crate::engine::pool::builder::AtPoolBuilder<MySql>;

/// A local transaction on a connection of an [`AtPool`].
pub type AtTransaction = crate::engine::transaction::AtTransaction<MySql>;

/// The connection of an [`AtTransaction`]. Pass it to sqlx as `&mut *tx`.
pub type AtConnection = crate::engine::transaction::AtConnection<MySql>;

/// A connection from [`AtPool::acquire`], on which each statement commits by itself.
pub type AtPoolConnection = crate::engine::transaction::AtPoolConnection<MySql>;

/// A savepoint in an [`AtTransaction`], which can be rolled back on its own.
pub type AtSavepoint<'t> = crate::engine::transaction::savepoint::AtSavepoint<'t, MySql>;

/// A pool for XA transactions that shares the connections of an [`AtPool`].
pub type XaPool = crate::engine::xa::pool::XaPool<MySql>;

/// A local transaction on a connection of an [`XaPool`].
pub type XaTransaction = crate::engine::xa::transaction::XaTransaction<MySql>;

/// The connection of an [`XaTransaction`]. Pass it to sqlx as `&mut *tx`.
pub type XaConnection = crate::engine::xa::transaction::XaConnection<MySql>;

/// The local transaction that a handler receives on MariaDB or MySQL.
pub type FencedTransaction = crate::engine::tables::fence::FencedTransaction<MySql>;

#[cfg(test)]
mod tests;
