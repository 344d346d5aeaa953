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

/// A cached plan asks for the answers that it rests on only when it expires itself.
const IN_USE_FOR: Duration = limits::METADATA_RECHECK.saturating_mul(2);

/// Answers of the catalog, each for [`METADATA_RECHECK`](limits::METADATA_RECHECK) after it was
/// read.
#[derive(Debug)]
pub(in crate::store) struct MetadataCache<K, V> {
    most: usize,
    answers: Mutex<HashMap<K, CacheEntry<V>>>,
}

#[derive(Debug)]
struct CacheEntry<V> {
    value: V,
    read: Instant,
    used: Instant,
    /// A caller has been told to read it again.
    is_renewed: bool,
}

impl<K: Eq + Hash, V: Clone> MetadataCache<K, V> {
    /// `most`: how many answers it holds.
    pub(in crate::store) fn new(most: usize) -> Self {
        Self {
            most,
            answers: Mutex::default(),
        }
    }

    /// The answer, if it is fresh, and when it was read. The caller reads the catalog otherwise.
    ///
    /// Shortly before an answer expires, one caller gets `None`, and renews it while the others
    /// still use it. If it expired instead, all of them would wait for the catalog at the same time.
    pub(in crate::store) fn get<Q>(&self, key: &Q) -> Option<(V, Instant)>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let mut answers = self.answers.lock();
        let answer = answers.get_mut(key)?;
        answer.used = clock::now();
        let age = answer.used.saturating_duration_since(answer.read);
        let renews = age >= RENEW_AFTER && !std::mem::replace(&mut answer.is_renewed, true);
        (!renews && age < limits::METADATA_RECHECK).then(|| (answer.value.clone(), answer.read))
    }

    /// The answer, if it is fresh, for a caller that would not renew it.
    pub(in crate::store) fn peek<Q>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let answers = self.answers.lock();
        let answer = answers.get(key)?;
        let age = clock::now().saturating_duration_since(answer.read);
        (age < limits::METADATA_RECHECK).then(|| answer.value.clone())
    }

    /// Keeps an answer that was `read` at this time. Forgets all others first when it is full.
    pub(in crate::store) fn insert(&self, key: K, value: V, read: Instant) {
        let mut answers = self.answers.lock();
        if answers.len() >= self.most {
            answers.clear();
        }
        answers.insert(
            key,
            CacheEntry {
                value,
                read,
                used: clock::now(),
                is_renewed: false,
            },
        );
    }

    /// The keys that were asked for recently, whose answers are worth [renewing](Self::renew).
    pub(in crate::store) fn in_use(&self) -> Vec<K>
    where
        K: Clone,
    {
        let now = clock::now();
        let answers = self.answers.lock();
        let used = answers
            .iter()
            .filter(|(_, answer)| now.saturating_duration_since(answer.used) < IN_USE_FOR);
        used.map(|(key, _)| key.clone()).collect()
    }

    /// Replaces an answer without counting that as a use. Returns false if it was forgotten or read
    /// again meanwhile, because then `value` may be outdated.
    pub(in crate::store) fn renew(&self, key: &K, value: V, read: Instant) -> bool {
        let mut answers = self.answers.lock();
        let Some(answer) = answers.get_mut(key).filter(|answer| answer.read < read) else {
            return false;
        };
        (answer.value, answer.read, answer.is_renewed) = (value, read, false);
        true
    }

    pub(in crate::store) fn forget(&self) {
        self.answers.lock().clear();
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
    fn only_one_caller_renews_an_answer_before_it_expires() {
        let cache = aged(RENEW_AFTER);
        assert_eq!(cache.peek(&()), Some(7));
        assert!(cache.get(&()).is_none());
        assert!(cache.get(&()).is_some());
    }

    #[test]
    fn a_renewal_replaces_only_an_older_answer() {
        let cache = aged(RENEW_AFTER);
        assert_eq!(cache.in_use(), [()]);
        assert!(!cache.renew(&(), 8, clock::now() - limits::METADATA_RECHECK));
        assert!(cache.renew(&(), 9, clock::now()));
        assert_eq!(cache.peek(&()), Some(9));
        cache.forget();
        assert!(!cache.renew(&(), 10, clock::now()));
    }

    #[test]
    fn an_answer_that_was_not_renewed_expires() {
        let cache = aged(limits::METADATA_RECHECK);
        assert!(cache.get(&()).is_none());
        assert!(cache.get(&()).is_none());
        assert_eq!(cache.peek(&()), None);
    }
}
