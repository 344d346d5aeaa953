//! Lets an ordinary write that does not name its rows wait for their turns when it is sent again.
//!
//! Such a write locks a busy row ahead of its queue, and fails whenever that row's owner rolls back. The
//! library repeats a single statement by itself, but the proxy cannot.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Instant,
};

use parking_lot::Mutex;

use super::Sent;
use crate::{at::named::keys::Keys, clock, limits};

/// Identifies a statement with its values.
pub(super) fn fingerprint(sent: Sent<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (sent.sql, sent.values).hash(&mut hasher);
    hasher.finish()
}

/// The rows at which statements have lately met a global transaction, by their [`fingerprint`].
#[derive(Debug, Default)]
pub(super) struct Collisions(Mutex<HashMap<u64, (Keys, Instant)>>);

impl Collisions {
    pub(super) fn note(&self, statement: u64, rows: Vec<Vec<u8>>) {
        let (mut known, now) = (self.0.lock(), clock::now());
        if known.len() >= limits::MAX_REMEMBERED_STATEMENTS {
            known.clear();
        }
        let keys = Keys {
            rows,
            ..Keys::default()
        };
        known.insert(statement, (keys, now + limits::CONTENDED_FOR));
    }

    pub(super) fn rows_of(&self, statement: u64) -> Option<Keys> {
        let known = self.0.lock();
        let (keys, until) = known.get(&statement)?;
        (clock::now() < *until).then(|| keys.clone())
    }
}
