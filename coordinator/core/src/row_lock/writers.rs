//! Indexes the holders of row locks by table, so that an agent need not read all undo records to find
//! those of one table. It follows from the locks, and is in no snapshot.

use alloc::collections::BTreeSet;
use core::hash::Hasher as _;

use crate::{
    hash::FoldHasher,
    id::{BranchId, Resource, Xid},
    lock_mode::{LockMode, RowLock},
};

type Branch = (Xid, BranchId);

/// The branches that hold exclusive or escrow locks in each table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Writers(BTreeSet<(TableId, Option<Branch>)>);

/// A hash of a resource and a table's name. A collision only lists a branch needlessly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableId(u64);

impl TableId {
    /// The name has no schema, and the case of ASCII letters is ignored. The empty name stands for all
    /// tables of the resource.
    #[must_use]
    pub fn new(resource: &Resource, name: &[u8]) -> Self {
        let mut hasher = FoldHasher::default();
        hasher.write(resource.as_bytes());
        for byte in name {
            hasher.write_u64(byte.to_ascii_lowercase().into());
        }
        Self(hasher.finish())
    }

    /// The tables that the holder of these locks has written, and then the id for all tables if it has
    /// written any.
    pub fn all_in<'a>(
        resource: &'a Resource,
        locks: &'a [RowLock],
    ) -> impl Iterator<Item = Self> + 'a {
        // The keys of a table are adjacent.
        let runs = locks.chunk_by(|one, other| table_of(one) == table_of(other));
        let any = locks.iter().find_map(table_of).map(|_| &[][..]);
        let names = runs.filter_map(|run| table_of(&run[0])).chain(any);
        names.map(|name| Self::new(resource, name))
    }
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

impl Writers {
    pub(super) fn add(&mut self, branch: Branch, resource: &Resource, locks: &[RowLock]) {
        let tables = TableId::all_in(resource, locks);
        self.0.extend(tables.map(|table| (table, Some(branch))));
    }

    pub(super) fn remove(&mut self, branch: Branch, resource: &Resource, locks: &[RowLock]) {
        for table in TableId::all_in(resource, locks) {
            self.0.remove(&(table, Some(branch)));
        }
    }

    pub(super) fn of(
        &self,
        resource: &Resource,
        table: &str,
    ) -> impl Iterator<Item = Branch> + use<'_> {
        let table = TableId::new(resource, table.as_bytes());
        let following = self.0.range((table, None)..);
        following.map_while(move |&(id, branch)| branch.filter(|_| id == table))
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
    fn branch_is_listed_until_its_locks_are_released() {
        let (xid, shop) = (Xid::new(7).expect("an XID"), Resource::from("shop"));
        let first = [
            lock("Stock", 1, LockMode::Exclusive),
            lock("Stock", 2, LockMode::Exclusive),
            lock("parent", 1, LockMode::Shared),
        ];
        let second = [lock("Stock", 1, LockMode::Exclusive)];
        let mut writers = Writers::default();
        writers.add((xid, BranchId(1)), &shop, &first);
        writers.add((xid, BranchId(2)), &shop, &second);
        assert_eq!(writers.of(&shop, "parent").count(), 0);
        assert_eq!(writers.of(&shop, "").count(), 2);
        assert_eq!(writers.of(&Resource::from("bank"), "stock").count(), 0);

        writers.remove((xid, BranchId(1)), &shop, &first);
        assert_eq!(
            Vec::from_iter(writers.of(&shop, "STOCK")),
            [(xid, BranchId(2))]
        );
        writers.remove((xid, BranchId(2)), &shop, &second);
        assert_eq!(writers, Writers::default());
    }
}
