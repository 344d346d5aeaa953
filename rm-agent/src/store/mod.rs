//! The agent's database access: the code that all databases share, and one directory for each
//! database.

#![expect(
    private_bounds,
    reason = "applications choose among databases, and add none of their own"
)]

#[macro_use]
mod owned;

mod bound;
mod dialect;
pub(crate) mod mariadb;
pub(crate) mod phase_two;
pub(crate) mod planning;
pub(crate) mod pool;
pub(crate) mod postgres;
mod reads;
mod skip_locked;
pub(crate) mod sqlite;
mod standby;
pub(crate) mod tables;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod transaction;
mod xa;

pub use pool::AtPool;
pub use pool::builder::AtPoolBuilder;
pub use tables::fence::FencedTransaction;
pub use transaction::savepoint::AtSavepoint;
pub use transaction::{AtConnection, AtPoolConnection, AtTransaction};
pub use xa::{
    pool::XaPool,
    transaction::{XaConnection, XaTransaction},
};

/// The application's settings for a pool that apply to all databases.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PoolSettings {
    /// Undo records hold every column.
    pub(crate) full_images: bool,
    /// Writes outside of any global transaction are refused.
    pub(crate) requires_transaction: bool,
}
