//! The crate's only reader of the clock.

use std::time::Instant;

#[allow(clippy::disallowed_methods, reason = "this is the one reader")]
pub(crate) fn now() -> Instant {
    Instant::now()
}
