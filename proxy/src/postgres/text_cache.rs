//! Remembers what the texts mean that clients send again and again.

use std::hash::{DefaultHasher, Hasher as _};

use parking_lot::Mutex;

use crate::{
    limits::{CACHED_TEXTS, MAX_CACHED_TEXT_BYTES},
    long_text::reading,
};

/// A cache in which each text has one possible slot. All connections share it.
pub(crate) struct TextCache<V>(Box<[Mutex<Slot<V>>]>);

struct Slot<V> {
    /// The hash of the last text that was missed. A text is kept only when it comes again, so that
    /// those with changing literals displace nothing.
    missed: u64,
    entry: Option<(Box<[u8]>, V)>,
}

impl<V: Clone> TextCache<V> {
    pub(crate) fn new() -> Self {
        let slot = |_| {
            Mutex::new(Slot {
                missed: 0,
                entry: None,
            })
        };
        Self((0..CACHED_TEXTS).map(slot).collect())
    }

    /// Returns the result of `read`, which must depend on nothing but the text.
    pub(crate) fn get_or_read(&self, text: &[u8], read: impl FnOnce() -> V) -> V {
        // The description of a script can take far more memory than its text.
        let before_last = text.trim_ascii_end().split_last();
        if text.len() > MAX_CACHED_TEXT_BYTES
            || before_last.is_some_and(|(_, rest)| rest.contains(&b';'))
        {
            return reading(text, read);
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(text);
        let hash = hasher.finish();
        let slot = &self.0[(hash % CACHED_TEXTS as u64) as usize];
        let is_repeated = match &mut *slot.lock() {
            Slot {
                entry: Some((known, value)),
                ..
            } if **known == *text => return value.clone(),
            Slot { missed, .. } => std::mem::replace(missed, hash) == hash,
        };
        let value = read();
        if is_repeated {
            slot.lock().entry = Some((text.into(), value.clone()));
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_text_is_kept_and_never_answers_for_another() {
        let cache = TextCache::new();
        let reads = |text: &str| [1, 2, 3].map(|read| cache.get_or_read(text.as_bytes(), || read));
        assert_eq!(reads("SELECT;"), [1, 2, 2]);
        for number in 0..10 * CACHED_TEXTS {
            assert_eq!(cache.get_or_read(number.to_string().as_bytes(), || 0), 0);
        }
        assert_eq!(reads("SELECT;"), [2; 3]);
        assert_eq!(reads("SELECT; SELECT"), [1, 2, 3]);
        assert_eq!(reads(&"x".repeat(MAX_CACHED_TEXT_BYTES + 1)), [1, 2, 3]);
    }
}
