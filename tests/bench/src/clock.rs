//! The only place that reads the clock.

use std::time::Instant;

#[expect(
    clippy::disallowed_methods,
    reason = "this is the only function in the crate that reads the clock"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Blocks the thread until the given time. Tokio's timers are too coarse, because they round up to
/// a millisecond.
#[expect(
    clippy::disallowed_methods,
    reason = "the caller needs a precise delay"
)]
pub(crate) fn sleep_until(due: Instant) {
    std::thread::sleep(due.saturating_duration_since(now()));
}
