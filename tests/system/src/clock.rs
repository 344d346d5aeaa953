//! The only place where these tests read the clock.

use std::time::Instant;

/// The current time, for measuring durations.
#[must_use]
#[expect(
    clippy::disallowed_methods,
    reason = "the one reader of time in this crate"
)]
pub fn now() -> Instant {
    Instant::now()
}
