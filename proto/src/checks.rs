//! The switches for the checks that could refuse a program that is right.

/// Starts the reason with which a proxy rolls back a transaction that would commit without some of
/// its writes.
pub const LOST_WRITES: &str = "writes were lost: ";

/// Whether this process runs at safety level 1. An unknown level counts, until it stops the process.
#[must_use]
pub fn has_level() -> bool {
    true
}

/// Whether the process has the level or `ACCEDE_CHECKS=all`. Otherwise such a check only logs a
/// warning.
#[must_use]
pub fn are_on() -> bool {
    true
}
