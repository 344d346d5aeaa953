//! The crate's only reader of the clock.

use std::time::{Duration, Instant};

use rustls::pki_types::UnixTime;

#[allow(clippy::disallowed_methods, reason = "this is the one reader")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// The time since the Unix epoch, in whole seconds. It may jump.
pub(crate) fn wall() -> Duration {
    Duration::from_secs(UnixTime::now().as_secs())
}
