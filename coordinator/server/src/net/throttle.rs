//! Rate-limits the warnings that clients can cause, so that they cannot flood the diagnostic log.

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{clock, limits::WARNING_PAUSE};

/// Counts events of one kind, and when the last one was logged.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<(u64, Option<Instant>)>);

impl Throttle {
    /// Counts an event. Returns the total if this one should be logged.
    pub(crate) fn count(&self) -> Option<u64> {
        let ((total, logged), now) = (&mut *self.0.lock(), clock::now());
        *total += 1;
        let is_due = logged.is_none_or(|at| now - at >= WARNING_PAUSE);
        is_due.then(|| {
            *logged = Some(now);
            *total
        })
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.lock().0
    }
}
