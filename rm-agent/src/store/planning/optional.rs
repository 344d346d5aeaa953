//! Remembers whether a database has something that an earlier version did not install.

use std::sync::atomic::{AtomicBool, Ordering};

use super::metadata_cache::MetadataCache;
use crate::clock;

/// A part of the schema that a database may lack because an earlier version of Accede set it up. The
/// library then behaves like that version.
#[derive(Debug)]
pub(in crate::store) struct OptionalPart {
    /// The warning that is logged, once, if the part is missing.
    warning: &'static str,
    is_installed: AtomicBool,
    has_warned: AtomicBool,
    missing: MetadataCache<(), ()>,
}

impl OptionalPart {
    pub(in crate::store) fn new(warning: &'static str) -> Self {
        Self {
            warning,
            is_installed: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            missing: MetadataCache::new(1),
        }
    }

    /// Whether the part exists, or `None` if the database must be asked. A positive answer is cached
    /// forever, a negative one briefly.
    pub(in crate::store) fn known(&self) -> Option<bool> {
        if self.is_installed.load(Ordering::Relaxed) {
            return Some(true);
        }
        self.missing.peek(&()).map(|()| false)
    }

    /// Records the database's answer, and returns it.
    pub(in crate::store) fn note(&self, is_installed: bool) -> bool {
        if is_installed {
            self.is_installed.store(true, Ordering::Relaxed);
        } else {
            self.missing.insert((), (), clock::now());
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                tracing::warn!("{}", self.warning);
            }
        }
        is_installed
    }
}
