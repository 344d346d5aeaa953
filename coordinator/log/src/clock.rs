//! The only module in this crate that reads the clock.

use std::time::Duration;

use tokio::time::Instant;

/// A running stopwatch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts a stopwatch on the monotonic clock.
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the crate's only access to the clock"
    )]
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the time since the stopwatch was started.
    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
}
