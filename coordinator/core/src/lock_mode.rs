//! Row lock modes and their compatibility.

use alloc::{sync::Arc, vec::Vec};

use crate::id::LockKey;

/// A row and the mode in which a branch requests or holds it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowLock {
    /// The row's key.
    pub key: LockKey,
    /// The lock mode.
    pub mode: LockMode,
}

impl From<LockKey> for RowLock {
    /// The exclusive lock on a row.
    fn from(key: LockKey) -> Self {
        let mode = LockMode::Exclusive;
        Self { key, mode }
    }
}

/// Determines which other transactions may hold a row concurrently. A transaction never conflicts
/// with itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockMode {
    /// The branch changed the row. Conflicts with every other lock.
    Exclusive,
    /// The branch read the row and depends on it. Compatible with other shared locks.
    Shared,
    /// The branch only incremented or decremented columns, and undoes that with the inverse
    /// operation. Compatible with other escrow locks if every column stays within its bounds no
    /// matter which undecided transactions roll back. See O'Neil, "The Escrow Transactional
    /// Method", 1986.
    Escrow(Arc<Vec<ColumnDelta>>),
}

/// A branch's change to one numeric column. All values are integer multiples of the column's
/// smallest unit, which all agents of the resource agree on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ColumnDelta {
    /// The column name.
    pub column: Arc<str>,
    /// The amount added; negative for a decrement.
    pub delta: i64,
    /// The column's value after the change, protected by the branch's local lock.
    pub value: i64,
    /// The column's minimum allowed value.
    pub lower: i64,
    /// The column's maximum allowed value.
    pub upper: i64,
}
