//! The switches for the checks that could refuse a program that is right.

use std::sync::{
    LazyLock,
    atomic::{AtomicBool, Ordering::Relaxed},
};

/// Starts the reason with which a proxy rolls back a transaction that would commit without some of
/// its writes.
pub const LOST_WRITES: &str = "writes were lost: ";

/// The value of `ACCEDE_SAFETY`.
pub static LEVEL: LazyLock<String> = LazyLock::new(|| {
    let level = std::env::var_os("ACCEDE_SAFETY").unwrap_or_default();
    level.to_string_lossy().into_owned()
});

static IS_LEVEL_CHOSEN: AtomicBool = AtomicBool::new(false);

/// Whether this process runs at safety level 1. An unknown level counts, until it stops the process.
#[must_use]
pub fn has_level() -> bool {
    IS_LEVEL_CHOSEN.load(Relaxed) || !matches!(LEVEL.as_str(), "" | "0")
}

/// Turns the level on, whatever the environment says.
pub fn choose_level() {
    IS_LEVEL_CHOSEN.store(true, Relaxed);
}

/// Whether the process has the level or `ACCEDE_CHECKS=all`. Otherwise such a check only logs a
/// warning.
#[must_use]
pub fn are_on() -> bool {
    has_level() || std::env::var_os("ACCEDE_CHECKS").is_some_and(|value| value == "all")
}
