//! The only place that reads the clock.

use std::time::Instant;

#[expect(
    clippy::disallowed_methods,
    reason = "the crate's one reader of the clock"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Blocks the thread. Tokio's timers round up to a millisecond.
#[expect(clippy::disallowed_methods, reason = "the delay is the purpose")]
pub(crate) fn sleep_until(due: Instant) {
    std::thread::sleep(due.saturating_duration_since(now()));
}
