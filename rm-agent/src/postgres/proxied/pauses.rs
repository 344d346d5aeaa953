//! Remembers where an optimistic attempt has failed lately, so that it is not repeated at once.

use std::{collections::HashMap, time::Instant};

use parking_lot::Mutex;

use crate::{clock, limits};

/// When the pause of each slot ends. Keys that share a slot also share their pauses.
#[derive(Debug, Default)]
pub(super) struct Pauses(Mutex<HashMap<u64, Instant>>);

impl Pauses {
    pub(super) fn start(&self, key: u64) {
        let end = clock::now() + limits::SHORTCUT_PAUSE;
        self.0.lock().insert(key % limits::SHORTCUT_PAUSES, end);
    }

    pub(super) fn has(&self, key: u64) -> bool {
        let end = self.0.lock().get(&(key % limits::SHORTCUT_PAUSES)).copied();
        end.is_some_and(|end| clock::now() < end)
    }
}
