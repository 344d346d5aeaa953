//! Logs each warning about a database once, however often instances reconnect.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

#[derive(Default)]
pub(crate) struct Warnings(Mutex<BTreeSet<String>>);

impl Warnings {
    pub(crate) fn warn(&self, store: &str, warning: &str) {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.insert(warning.to_owned()) {
            tracing::warn!(%store, "{warning}");
        }
    }
}
