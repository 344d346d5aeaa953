//! A hash function that is identical on every replica and in every run, used for hash tables and
//! request digests.
//!
//! The function must not change, because snapshots contain the digests. The tables are never
//! iterated, so there it affects only speed. It is not keyed: a client that may register branches
//! could deliberately slow down a table, just as it could by requesting millions of locks. The
//! limits bound both.

use core::hash::{BuildHasherDefault, Hasher};

/// A hash table that uses the deterministic `FoldHasher`.
pub(crate) type HashMap<K, V> = hashbrown::HashMap<K, V, BuildHasherDefault<FoldHasher>>;

/// Constants taken from the digits of pi. They are odd, and have about as many ones as zeros.
const FIRST: u64 = 0x243f_6a88_85a3_08d3;
const SECOND: u64 = 0x1319_8a2e_0370_7345;

/// A hasher that consumes eight bytes at a time: it multiplies, then folds the upper half of the
/// product into the lower half.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoldHasher(u64);

impl Default for FoldHasher {
    fn default() -> Self {
        Self(FIRST)
    }
}

impl FoldHasher {
    fn add(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word) * u128::from(SECOND);
        self.0 = (product >> 64) as u64 ^ product as u64;
    }
}

impl Hasher for FoldHasher {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.add(u64::from_le_bytes(*word));
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        // Mix in the length, so that trailing zero bytes change the hash.
        self.add(u64::from_le_bytes(last) ^ (bytes.len() as u64).rotate_left(56));
    }

    fn write_u64(&mut self, word: u64) {
        self.add(word);
    }

    fn write_usize(&mut self, word: usize) {
        self.add(word as u64);
    }

    fn finish(&self) -> u64 {
        // Both the low and the high bits must vary: a hash table takes the bucket from the former
        // and a tag from the latter.
        self.0.wrapping_mul(FIRST).rotate_left(26)
    }
}

#[cfg(test)]
mod tests {
    use alloc::{collections::BTreeSet, vec::Vec};
    use core::hash::{BuildHasher as _, Hash};

    use super::*;
    use crate::id::{LockKey, Xid};

    fn hash(value: &impl Hash) -> u64 {
        BuildHasherDefault::<FoldHasher>::default().hash_one(value)
    }

    #[test]
    fn consecutive_xids_hash_to_different_buckets() {
        let xids = (1..=4096_u64).map(|n| hash(&Xid::new(n << 13).expect("not zero")));
        let hashes: Vec<u64> = xids.collect();
        let low: BTreeSet<u64> = hashes.iter().map(|h| h & 0xffff).collect();
        let high: BTreeSet<u64> = hashes.iter().map(|h| h >> 57).collect();
        assert!(
            low.len() > 3800,
            "{} distinct buckets for 4096 XIDs",
            low.len()
        );
        assert_eq!(high.len(), 128, "all tags are used");
    }

    #[test]
    fn digest_matches_golden_value() {
        let mut digest = FoldHasher::default();
        digest.write_u64(1);
        digest.write(b"order-db");
        assert_eq!(digest.finish(), 6_111_171_412_030_154_873);
    }

    #[test]
    fn hash_depends_on_every_byte_and_the_length() {
        let long: Vec<u8> = (1..=40).collect();
        let mut all = BTreeSet::new();
        for length in 0..=long.len() {
            assert!(all.insert(hash(&LockKey::from(&long[..length]))));
            assert!(all.insert(hash(&LockKey::from(alloc::vec![0; length + 1]))));
        }
        for position in 0..long.len() {
            let mut other = long.clone();
            other[position] ^= 0x80;
            assert!(all.insert(hash(&LockKey::from(other))));
        }
    }
}
