//! A sorted map optimized for mostly ascending keys.

use alloc::collections::{BTreeMap, VecDeque};
use core::ops::{Bound, RangeBounds as _};

/// The number of entries at which a run (one sorted chunk of the map) is split in two.
const RUN: usize = 128;
/// How many entries stay in a run (one sorted chunk of the map) when it is split. The spare
/// capacity is for keys that arrive out of order.
const KEPT: usize = RUN - RUN / 8;

/// A sorted map that stores its entries in runs: chunks of neighboring keys.
///
/// A `BTreeMap` splits its nodes in the middle, so ascending keys leave every node half empty. This
/// map splits near the end, and needs little more memory than its entries.
#[derive(Clone, Debug)]
pub(crate) struct Runs<K, V> {
    /// The map's chunks. Each is sorted, non-empty, and indexed by the lowest key that belongs in
    /// it. `None` sorts below all keys.
    runs: BTreeMap<Option<K>, VecDeque<(K, V)>>,
    len: usize,
}

impl<K, V> Default for Runs<K, V> {
    fn default() -> Self {
        Self {
            runs: BTreeMap::new(),
            len: 0,
        }
    }
}

/// Compares only the entries, because how they are divided into chunks depends on the order of
/// insertions and removals.
impl<K: Copy + Ord, V: PartialEq> PartialEq for Runs<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Copy + Ord, V: Eq> Eq for Runs<K, V> {}

impl<K: Copy + Ord, V> Runs<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: K) -> Option<&V> {
        let (_, run) = self.runs.range(..=Some(key)).next_back()?;
        Some(&run[position(run, key).ok()?].1)
    }

    pub(crate) fn first_key(&self) -> Option<K> {
        Some(self.runs.first_key_value()?.1.front()?.0)
    }

    /// Returns the entries in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.runs.values().flatten()
    }

    /// Returns the keys within a range, in ascending order.
    pub(crate) fn keys(&self, range: (Bound<K>, Bound<K>)) -> impl DoubleEndedIterator<Item = K> {
        let run_of = |bound| match bound {
            Bound::Included(key) | Bound::Excluded(key) => {
                let run = self.runs.range(..=Some(key)).next_back();
                Bound::Included(run.and_then(|(at, _)| *at))
            }
            Bound::Unbounded => Bound::Unbounded,
        };
        let runs = self.runs.range((run_of(range.0), run_of(range.1)));
        runs.flat_map(|(_, run)| run)
            .map(|(key, _)| *key)
            .filter(move |key| range.contains(key))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        let run = match self.runs.range_mut(..=Some(key)).next_back() {
            Some((_, run)) => run,
            None => self.runs.entry(None).or_default(),
        };
        match position(run, key) {
            Ok(at) => return run[at].1 = value,
            Err(at) => run.insert(at, (key, value)),
        }
        self.len += 1;
        if run.len() == RUN {
            let rest = run.split_off(KEPT);
            self.runs.insert(Some(rest[0].0), rest);
        }
    }

    pub(crate) fn remove(&mut self, key: K) -> Option<V> {
        let (&lowest, run) = self.runs.range_mut(..=Some(key)).next_back()?;
        let (_, value) = run.remove(position(run, key).ok()?)?;
        self.len -= 1;
        if run.is_empty() {
            self.runs.remove(&lowest);
        } else if run.len() * 8 <= run.capacity() {
            // Shrink the chunk, so that a few long-lived entries do not pin the memory of a full
            // one.
            run.shrink_to_fit();
        }
        Some(value)
    }

    /// Removes the first entry.
    pub(crate) fn pop_first_key(&mut self) -> Option<K> {
        let key = self.first_key()?;
        self.remove(key).map(|_| key)
    }
}

fn position<K: Copy + Ord, V>(run: &VecDeque<(K, V)>, key: K) -> Result<usize, usize> {
    run.binary_search_by_key(&key, |(key, _)| *key)
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn total_capacity(map: &Runs<u32, usize>) -> usize {
        map.runs.values().map(VecDeque::capacity).sum()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 32, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn map_behaves_like_btree_map(changes in prop::collection::vec((0..600_u32, 1..150_u32, any::<bool>()), 0..60)) {
            let (mut map, mut tree) = (Runs::default(), BTreeMap::new());
            for (value, (from, count, adds)) in changes.into_iter().enumerate() {
                for key in from..from + count {
                    if adds {
                        map.insert(key, value);
                        tree.insert(key, value);
                    } else {
                        prop_assert_eq!(map.remove(key), tree.remove(&key));
                    }
                    prop_assert_eq!(map.get(key + 1), tree.get(&(key + 1)));
                }
                for _ in 0..count / 8 {
                    prop_assert_eq!(map.pop_first_key(), tree.pop_first().map(|(key, _)| key));
                }
                prop_assert!(map.iter().copied().eq(tree.clone()));
                prop_assert_eq!((map.len(), map.first_key()), (tree.len(), tree.keys().next().copied()));
                for bound in [Bound::Included(from), Bound::Excluded(from), Bound::Unbounded] {
                    for range in [(bound, Bound::Unbounded), (Bound::Unbounded, bound)] {
                        let expected = tree.range(range).map(|(key, _)| *key);
                        prop_assert!(map.keys(range).eq(expected.clone()));
                        prop_assert!(map.keys(range).rev().eq(expected.rev()));
                    }
                }
            }
        }
    }

    #[test]
    fn capacity_stays_proportional_to_the_entry_count() {
        let mut map = Runs::default();
        // The keys ascend, except that each group of 64 is reversed.
        (0..100_000).for_each(|key| map.insert(key ^ 63, 0));
        assert!(
            total_capacity(&map) < map.len() * 5 / 4,
            "{}",
            total_capacity(&map)
        );
        for key in (0..100_000).filter(|key| key % 100 != 0) {
            map.remove(key);
        }
        assert!(
            total_capacity(&map) < map.len() * 8,
            "{}",
            total_capacity(&map)
        );
    }
}
