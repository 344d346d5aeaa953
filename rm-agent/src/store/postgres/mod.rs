//! AT on PostgreSQL.

mod begin;
mod branch;
mod builder;
mod catalog;
pub(crate) mod codes;
mod connection;
mod dialect;
mod images;
mod locking;
mod messages;
mod missed;
mod own_tables;
pub(crate) mod phase_two;
mod plan;
mod pool;
mod pooler;
#[cfg(feature = "schema")]
pub(crate) mod schema;
mod settings;
mod start_check;
mod statements;
mod triggers;
mod values;
mod xa;

use sqlx::Postgres;

type Branch = super::transaction::branch::Branch<Postgres>;
type Statement = super::transaction::statement::Statement<Postgres>;
type Step = super::dialect::Step<Postgres>;

/// A pool of connections to one PostgreSQL database whose transactions take
/// part in global ones. Cheap to clone; all clones share the connections.
///
/// `&AtPool` is itself an sqlx executor: a lone statement of a global
/// transaction is a branch of its own, and runs again by itself when it was
/// refused for a passing reason.
///
/// What differs from `PgPool` while the task works for a global transaction:
///
/// - Rows of a `RETURNING` list carry further columns at their end,
///   `accede_before`, `accede_after` and `accede_began`; rows of `SELECT … FOR UPDATE` carry
///   `accede_lock0`, …. They are the rows' images; ignore them.
/// - Statements that cannot be undone exactly are refused before they run, with
///   [`Error::Statement`](crate::Error::Statement) or [`Error::Table`](crate::Error::Table).
///   Functions are looked at by name; user-defined operators and casts are trusted not to write.
/// - A failed statement leaves only a rollback, of the transaction or to a savepoint.
/// - An `UPDATE` skips a row whose primary key another transaction changes while
///   the statement waits for it.
/// - A new trigger, foreign key or unique index is noticed within
///   [`METADATA_RECHECK`](crate::limits::METADATA_RECHECK); changed columns at once.
pub type AtPool = super::pool::AtPool<Postgres>;

/// Collects the settings of an [`AtPool`] on PostgreSQL.
pub type AtPoolBuilder = super::pool::builder::AtPoolBuilder<Postgres>;

/// A local transaction on a connection of an [`AtPool`].
pub type AtTransaction = super::transaction::AtTransaction<Postgres>;

/// What the statements of an [`AtTransaction`] run on: `&mut *tx`.
pub type AtConnection = super::transaction::AtConnection<Postgres>;

/// A part of an [`AtTransaction`] that can be rolled back alone.
pub type AtSavepoint<'t> = super::transaction::savepoint::AtSavepoint<'t, Postgres>;

/// A pool of XA transactions, over the connections of an [`AtPool`].
pub type XaPool = super::xa::pool::XaPool<Postgres>;

/// A local transaction on a connection of an [`XaPool`].
pub type XaTransaction = super::xa::transaction::XaTransaction<Postgres>;

/// What the statements of an [`XaTransaction`] run on: `&mut *tx`.
pub type XaConnection = super::xa::transaction::XaConnection<Postgres>;

/// A local transaction on PostgreSQL in which a handler does its work.
pub type FencedTransaction = super::tables::fence::FencedTransaction<Postgres>;

#[cfg(test)]
mod tests;
