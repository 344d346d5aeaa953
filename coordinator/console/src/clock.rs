//! The one place of this crate that reads time.

use std::time::Instant;

#[expect(
    clippy::disallowed_methods,
    reason = "the one clock reader of this crate"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}
