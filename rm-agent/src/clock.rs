//! The only module in this crate that reads a clock.

use std::time::{Instant, SystemTime};

/// Monotonic time, for measuring how long something took.
#[expect(
    clippy::disallowed_methods,
    reason = "the one reader of time in this crate"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Milliseconds since the Unix epoch, for timestamps. This clock may jump.
#[expect(
    clippy::disallowed_methods,
    reason = "the one reader of time in this crate"
)]
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.unwrap_or_default().as_millis() as u64
}
