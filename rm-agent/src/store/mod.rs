//! One engine for all databases, and one folder for what is special about each.

#![expect(
    private_bounds,
    reason = "applications choose among databases, and add none of their own"
)]

#[macro_use]
mod owned;

mod allowed;
mod branch;
mod builder;
mod connection;
mod dialect;
pub(crate) mod fence;
pub(crate) mod finish;
mod fired;
pub(crate) mod lease;
pub(crate) mod ledger;
mod lender;
mod lock_check;
pub(crate) mod mariadb;
pub(crate) mod messages;
mod missed;
mod nesting;
mod newest;
pub(crate) mod outcome;
mod own_tables;
mod phase_two;
mod places;
mod pool;
pub(crate) mod postgres;
mod remembered;
mod retry;
mod savepoint;
pub(crate) mod sqlite;
mod start_check;
mod state;
mod statement;
#[cfg(test)]
pub(crate) mod suite;
mod transaction;
mod url;
pub(crate) mod watch;
mod xa;

pub use builder::AtPoolBuilder;
pub use fence::FencedTransaction;
pub use pool::AtPool;
pub use savepoint::AtSavepoint;
pub use transaction::{AtConnection, AtTransaction};
pub use xa::{
    pool::XaPool,
    transaction::{XaConnection, XaTransaction},
};

/// What an application chose for its work on a database.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Manner {
    /// Undo records hold every column.
    pub(crate) full_images: bool,
    /// Writes outside of any global transaction are refused.
    pub(crate) requires_transaction: bool,
}
