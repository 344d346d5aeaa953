//! This crate's error type.

/// Why a change cannot be recorded. The agent converts each variant to its own error of the same
/// name, which has the message and the remedy.
#[derive(Debug)]
pub enum Error {
    /// The table has a property that AT does not support.
    Table {
        table: String,
        part: String,
        advice: String,
    },
    /// The table's definition changed during the branch.
    TableChanged { table: String },
    /// A row changed in a way that cannot be undone.
    Row { table: String, reason: String },
    /// The branch exceeds one of the [limits](crate::limits).
    TooLarge { what: String, limit: usize },
    /// An escrow column would leave its bounds.
    OutOfBounds {
        table: String,
        column: String,
        value: i64,
        lower: i64,
        upper: i64,
    },
}
