//! The only module of this crate that reads the clock.

use std::time::Instant;

#[expect(
    clippy::disallowed_methods,
    reason = "this is the crate's only access to the clock"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}
