//! The planners' cache of catalog data, which can change without notice.

use std::{
    borrow::Borrow,
    collections::HashMap,
    hash::Hash,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::{clock, limits};

const RENEW_AFTER: Duration = limits::METADATA_RECHECK.saturating_sub(Duration::from_secs(1));

/// How long an entry counts as in use after a lookup. This spans two expiry periods, because a
/// cached plan looks up the entries that it depends on only when it expires itself.
const IN_USE_FOR: Duration = limits::METADATA_RECHECK.saturating_mul(2);

/// Catalog data, with each entry valid for [`METADATA_RECHECK`](limits::METADATA_RECHECK) after it
/// was read.
#[derive(Debug)]
pub(crate) struct MetadataCache<K, V> {
    most: usize,
    entries: Mutex<HashMap<K, CacheEntry<V>>>,
}

#[derive(Debug)]
struct CacheEntry<V> {
    value: V,
    read: Instant,
    used: Instant,
    /// A caller has already been asked to renew this entry.
    is_renewed: bool,
}

impl<K: Eq + Hash, V: Clone> MetadataCache<K, V> {
    /// Creates a cache that holds at most `most` entries.
    pub(crate) fn new(most: usize) -> Self {
        Self {
            most,
            entries: Mutex::default(),
        }
    }

    /// Returns a fresh entry and the time when it was read. On `None`, the caller reads the
    /// catalog.
    ///
    /// Shortly before an entry expires, one caller gets `None` and renews the entry while the
    /// others still use it. If it expired instead, all of them would wait for the catalog at the
    /// same time.
    pub(crate) fn get<Q>(&self, key: &Q) -> Option<(V, Instant)>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(key)?;
        entry.used = clock::now();
        let age = entry.used.saturating_duration_since(entry.read);
        let renews = age >= RENEW_AFTER && !std::mem::replace(&mut entry.is_renewed, true);
        (!renews && age < limits::METADATA_RECHECK).then(|| (entry.value.clone(), entry.read))
    }

    /// Returns an unexpired entry. Unlike `get`, it never asks the caller to renew the entry.
    pub(crate) fn peek<Q>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let entries = self.entries.lock();
        let entry = entries.get(key)?;
        let age = clock::now().saturating_duration_since(entry.read);
        (age < limits::METADATA_RECHECK).then(|| entry.value.clone())
    }

    /// Stores a value that was read at the time `read`. A full cache is cleared first.
    pub(crate) fn insert(&self, key: K, value: V, read: Instant) {
        let mut entries = self.entries.lock();
        if entries.len() >= self.most {
            entries.clear();
        }
        entries.insert(
            key,
            CacheEntry {
                value,
                read,
                used: clock::now(),
                is_renewed: false,
            },
        );
    }

    /// The keys that were looked up recently, whose entries are worth [renewing](Self::renew).
    pub(crate) fn in_use(&self) -> Vec<K>
    where
        K: Clone,
    {
        let used = self.used_within(IN_USE_FOR);
        used.into_iter().map(|(key, _)| key).collect()
    }

    /// The entries that were looked up within this time, even if they have expired.
    pub(crate) fn used_within(&self, time: Duration) -> Vec<(K, V)>
    where
        K: Clone,
    {
        let now = clock::now();
        let entries = self.entries.lock();
        let used = entries
            .iter()
            .filter(|(_, entry)| now.saturating_duration_since(entry.used) < time);
        used.map(|(key, entry)| (key.clone(), entry.value.clone()))
            .collect()
    }

    /// Replaces an entry without counting that as a use. Returns false if the entry was removed or
    /// read again meanwhile, because then `value` may be outdated.
    pub(crate) fn renew(&self, key: &K, value: V, read: Instant) -> bool {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.get_mut(key).filter(|entry| entry.read < read) else {
            return false;
        };
        (entry.value, entry.read, entry.is_renewed) = (value, read, false);
        true
    }

    pub(crate) fn forget(&self) {
        self.entries.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn aged(age: Duration) -> MetadataCache<(), u8> {
        let cache = MetadataCache::new(1);
        cache.insert((), 7, clock::now() - age);
        cache
    }

    #[test]
    fn only_one_caller_renews_an_entry_before_it_expires() {
        let cache = aged(RENEW_AFTER);
        assert_eq!(cache.peek(&()), Some(7));
        assert!(cache.get(&()).is_none());
        assert!(cache.get(&()).is_some());
    }

    #[test]
    fn renewal_replaces_only_an_older_entry() {
        let cache = aged(RENEW_AFTER);
        assert_eq!(cache.in_use(), [()]);
        assert!(!cache.renew(&(), 8, clock::now() - limits::METADATA_RECHECK));
        assert!(cache.renew(&(), 9, clock::now()));
        assert_eq!(cache.peek(&()), Some(9));
        cache.forget();
        assert!(!cache.renew(&(), 10, clock::now()));
    }

    #[test]
    fn entry_expires_unless_renewed() {
        let cache = aged(limits::METADATA_RECHECK);
        assert!(cache.get(&()).is_none());
        assert!(cache.get(&()).is_none());
        assert_eq!(cache.peek(&()), None);
    }
}
