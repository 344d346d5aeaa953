//! What all databases share: pools, local transactions, Accede's tables and phase two. Each database
//! plugs in as a [`Dialect`](dialect::Dialect).

#![expect(
    private_bounds,
    reason = "applications choose among databases, and add none of their own"
)]

#[macro_use]
mod owned;

pub(crate) mod bound;
pub(crate) mod dialect;
pub(crate) mod migration;
pub(crate) mod phase_two;
pub(crate) mod planning;
pub(crate) mod pool;
pub(crate) mod reads;
pub(crate) mod retry;
#[cfg(feature = "schema")]
pub(crate) mod schema;
pub(crate) mod searches;
pub(crate) mod skip_locked;
pub(crate) mod standby;
pub(crate) mod tables;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod transaction;
pub(crate) mod xa;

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
