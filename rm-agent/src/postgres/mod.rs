//! AT and XA on PostgreSQL. These types are also available at the crate root.

mod begin;
mod branch;
mod builder;
mod capture;
mod cascade;
mod catalog;
mod commit;
mod connection;
mod dialect;
mod duplicate;
mod images;
mod locking;
mod lookup;
mod messages;
mod migration;
mod missed;
mod ordinary;
mod own_tables;
mod phase_two;
mod plan;
mod pool;
mod pooler;
pub(crate) mod proxied;
#[cfg(feature = "schema")]
pub(crate) mod schema;
mod searches;
mod settings;
mod skip_locked;
mod standby;
mod start_check;
mod statements;
mod triggers;
mod undecided;
mod undone;
mod unparsed;
mod values;
mod xa;

use sqlx::Postgres;

use crate::error::codes::postgres as codes;

type Branch = crate::engine::transaction::branch::Branch<Postgres>;
type Statement = crate::engine::transaction::statement::Statement<Postgres>;
type Step = crate::engine::dialect::Step<Postgres>;

/// A connection pool for one PostgreSQL database whose transactions take part in global
/// transactions. Clones are cheap and share the connections.
///
/// `&AtPool` is an sqlx executor. Inside a global transaction, a statement executed directly on the
/// pool is its own branch, and is retried automatically after a transient refusal.
///
/// Inside a global transaction, the pool differs from `PgPool` as follows:
///
/// - Rows from `RETURNING` have extra trailing columns (`accede_before`, `accede_after` and
///   `accede_began`), as do rows from `SELECT … FOR UPDATE` (`accede_lock0`, …). They carry the row
///   images; ignore them.
/// - Statements that cannot be undone exactly are refused before they run, with
///   [`Error::Statement`](crate::Error::Statement) or [`Error::Table`](crate::Error::Table).
///   Functions are checked by name. User-defined operators and casts are assumed not to write.
/// - After a failed statement, you can only roll back, either fully or to a savepoint.
/// - An `UPDATE` skips a row if another transaction changes its primary key while the statement
///   waits for it.
/// - A new trigger, foreign key or unique index is detected within
///   [`METADATA_RECHECK`](crate::limits::METADATA_RECHECK). Column changes are detected
///   immediately.
pub type AtPool = crate::engine::pool::AtPool<Postgres>;

/// Builder for an [`AtPool`] on PostgreSQL.
pub type AtPoolBuilder = crate::engine::pool::builder::AtPoolBuilder<Postgres>;

/// A local transaction on a connection of an [`AtPool`].
pub type AtTransaction = crate::engine::transaction::AtTransaction<Postgres>;

/// The connection of an [`AtTransaction`]. Pass it to sqlx as `&mut *tx`.
pub type AtConnection = crate::engine::transaction::AtConnection<Postgres>;

/// A connection from [`AtPool::acquire`], on which each statement commits by itself.
pub type AtPoolConnection = crate::engine::transaction::AtPoolConnection<Postgres>;

/// A savepoint in an [`AtTransaction`], which can be rolled back on its own.
pub type AtSavepoint<'t> = crate::engine::transaction::savepoint::AtSavepoint<'t, Postgres>;

/// A pool for XA transactions that shares the connections of an [`AtPool`].
pub type XaPool = crate::engine::xa::pool::XaPool<Postgres>;

/// A local transaction on a connection of an [`XaPool`].
pub type XaTransaction = crate::engine::xa::transaction::XaTransaction<Postgres>;

/// The connection of an [`XaTransaction`]. Pass it to sqlx as `&mut *tx`.
pub type XaConnection = crate::engine::xa::transaction::XaConnection<Postgres>;

/// The local transaction that a handler receives on PostgreSQL.
pub type FencedTransaction = crate::engine::tables::fence::FencedTransaction<Postgres>;

#[cfg(test)]
mod tests;
