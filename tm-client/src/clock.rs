//! The only module of this crate that reads the clock.

use tokio::time::Instant;

/// Returns the monotonic time from Tokio's clock, which tests can pause and advance.
#[expect(
    clippy::disallowed_methods,
    reason = "the only place in this crate that reads the clock"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}
