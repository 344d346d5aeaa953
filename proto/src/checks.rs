//! The switch for the checks that could refuse a program that is right.

/// Starts the reason with which a proxy rolls back a transaction that would commit without some of
/// its writes.
pub const LOST_WRITES: &str = "writes were lost: ";

/// Whether the environment has `ACCEDE_CHECKS=all`. Otherwise such a check only logs a warning.
#[must_use]
pub fn are_on() -> bool {
    std::env::var_os("ACCEDE_CHECKS").is_some_and(|value| value == "all")
}
