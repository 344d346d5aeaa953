//! The database-independent part of XA: statement classification, names of prepared transactions,
//! branches that are kept open, and the application's pool and transaction types.

pub(crate) mod kept_open;
pub(crate) mod missing;
pub(crate) mod name;
pub(crate) mod open;
pub(crate) mod orders;
pub(crate) mod pool;
mod searches;
pub(crate) mod statement;
pub(crate) mod transaction;

use super::tables::fence::Status;

/// The `status` of a committed branch's row in `accede_fence`. The row is written in the prepared
/// transaction, so its visibility proves that the transaction committed.
pub(crate) const COMMITTED: i16 = Status::Confirmed.column();
/// `status` of a row that keeps a branch from being prepared late.
pub(crate) const BARRED: i16 = Status::Barred.column();

/// How a branch's local transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It commits with an undo record (AT).
    Recorded,
    /// The database prepares it, without an undo record (XA).
    Prepared,
}
