//! Indexes the holders of row locks by table, so that an agent need not read all undo records to find
//! those of one table. It follows from the locks, and is in no snapshot.

use alloc::collections::{BTreeMap, btree_map::Entry};
use core::hash::Hasher as _;

use crate::{
    hash::FoldHasher,
    id::{Resource, Xid},
    lock_mode::{LockMode, RowLock},
};

/// How many exclusive and escrow locks each transaction holds in each table, by the table's [`id`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Writers(BTreeMap<(u64, Option<Xid>), usize>);

/// A collision only lists a transaction needlessly.
fn id(resource: &Resource, table: &[u8]) -> u64 {
    let mut hasher = FoldHasher::default();
    hasher.write(resource.as_bytes());
    for byte in table {
        hasher.write_u64(byte.to_ascii_lowercase().into());
    }
    hasher.finish()
}

/// The table in a key of Accede's agents, which begins with the version 1, and then has the schema and
/// the table, each after its length.
fn table_of(lock: &RowLock) -> Option<&[u8]> {
    fn name(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let (length, rest) = bytes.split_first_chunk()?;
        rest.split_at_checked(u32::from_be_bytes(*length) as usize)
    }
    let (_schema, rest) = name(lock.key.strip_prefix(&[1])?)?;
    (lock.mode != LockMode::Shared).then_some(name(rest)?.0)
}

/// The tables of the locks that count, each with a number of locks. The keys of a table are adjacent.
fn tables<'a>(
    resource: &'a Resource,
    locks: &'a [RowLock],
) -> impl Iterator<Item = (u64, usize)> + 'a {
    let runs = locks.chunk_by(|one, other| table_of(one) == table_of(other));
    runs.filter_map(|run| Some((id(resource, table_of(&run[0])?), run.len())))
}

impl Writers {
    pub(super) fn add(&mut self, xid: Xid, resource: &Resource, locks: &[RowLock]) {
        for (table, count) in tables(resource, locks) {
            *self.0.entry((table, Some(xid))).or_default() += count;
        }
    }

    pub(super) fn remove(&mut self, xid: Xid, resource: &Resource, locks: &[RowLock]) {
        for (table, count) in tables(resource, locks) {
            if let Entry::Occupied(mut held) = self.0.entry((table, Some(xid))) {
                *held.get_mut() = held.get().saturating_sub(count);
                if *held.get() == 0 {
                    held.remove();
                }
            }
        }
    }

    pub(super) fn of(
        &self,
        resource: &Resource,
        table: &str,
    ) -> impl Iterator<Item = Xid> + use<'_> {
        let table = id(resource, table.as_bytes());
        let following = self.0.range((table, None)..).map(|(key, _)| *key);
        following.map_while(move |(id, xid)| xid.filter(|_| id == table))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn lock(table: &str, row: u8, mode: LockMode) -> RowLock {
        let length = u32::try_from(table.len()).expect("short").to_be_bytes();
        let key = [b"\x01\0\0\0\x01s", &length[..], table.as_bytes(), &[row]].concat();
        RowLock {
            key: key[..].into(),
            mode,
        }
    }

    #[test]
    fn transaction_is_listed_until_its_last_lock_in_the_table_is_released() {
        let (xid, shop) = (Xid::new(7).expect("an XID"), Resource::from("shop"));
        let first = [
            lock("Stock", 1, LockMode::Exclusive),
            lock("Stock", 2, LockMode::Exclusive),
            lock("parent", 1, LockMode::Shared),
        ];
        let second = [lock("Stock", 1, LockMode::Exclusive)];
        let mut writers = Writers::default();
        writers.add(xid, &shop, &first);
        writers.add(xid, &shop, &second);
        assert_eq!(writers.of(&shop, "parent").count(), 0);
        assert_eq!(writers.of(&Resource::from("bank"), "stock").count(), 0);

        writers.remove(xid, &shop, &first);
        assert_eq!(Vec::from_iter(writers.of(&shop, "STOCK")), [xid]);
        writers.remove(xid, &shop, &second);
        assert_eq!(writers, Writers::default());
    }
}
