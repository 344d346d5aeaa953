//! The table of known transactions, with fast lookup by XID and ordered iteration.

use alloc::{
    borrow::Cow,
    boxed::Box,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    vec::Vec,
};
use core::{hash::Hasher as _, ops::Bound};

use hashbrown::hash_map::Entry;

use crate::{
    hash::{FoldHasher, HashMap},
    id::Xid,
    limits::ENDED_UNPACKED,
    packed::{Packed, Packer},
    reply::Decision,
    runs::Runs,
    status::Status,
    transaction::Transaction,
};

/// The key that a caller gave its transaction, prefixed with its hash, so that a search compares
/// numbers and reads only the matching string.
type HashedKey = (u64, Arc<str>);

fn hashed(key: Arc<str>) -> HashedKey {
    let mut hasher = FoldHasher::default();
    hasher.write(key.as_bytes());
    (hasher.finish(), key)
}

/// Every transaction from its begin until its retention ends.
///
/// Lookups use a hash table. Nearly every command looks up a transaction several times, and with a
/// million of them a tree search would cost more than the rest of the command. Only snapshots and
/// listings need them in order.
///
/// Most transactions have ended and are never read again. These are packed (compressed) to a
/// fraction of their size. No reply depends on which ones are packed, so replicas may differ in
/// that.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transactions {
    by_xid: HashMap<Xid, Box<Transaction>>,
    /// The ended transactions that are still uncompressed in `by_xid`, in the order in which they
    /// will be compressed.
    to_pack: VecDeque<Xid>,
    /// The ended transactions that have been compressed. A sorted map suits them, because they are
    /// added at one end and removed at the other, and both ends stay in the CPU cache.
    packed: Runs<Xid, Packed>,
    packer: Packer,
    /// One index per status, so that listing the few stuck transactions does not scan the others.
    by_status: [Runs<Xid, ()>; Status::ALL.len()],
    /// The XIDs of transactions by the keys that their callers gave them. This is a tree, because
    /// callers choose the keys and could force collisions in the fixed hasher.
    by_key: BTreeMap<HashedKey, Xid>,
}

impl PartialEq for Transactions {
    fn eq(&self, other: &Self) -> bool {
        self.by_status == other.by_status
            && self.by_key == other.by_key
            && self.iter_uncached().eq(other.iter_uncached())
    }
}

impl Eq for Transactions {}

impl Transactions {
    pub(crate) fn len(&self) -> usize {
        self.by_xid.len() + self.packed.len()
    }

    pub(crate) fn contains(&self, xid: Xid) -> bool {
        self.by_xid.contains_key(&xid) || self.packed.get(xid).is_some()
    }

    pub(crate) fn get(&self, xid: Xid) -> Option<&Transaction> {
        let unpacked = self.by_xid.get(&xid).map(Box::as_ref);
        unpacked.or_else(|| self.packed(xid).map(Packed::read))
    }

    /// Returns a transaction's compressed form, if it is currently compressed.
    pub(crate) fn packed(&self, xid: Xid) -> Option<&Packed> {
        self.packed.get(xid)
    }

    pub(crate) fn with_key(&self, key: &str) -> Option<&Transaction> {
        self.get(*self.by_key.get(&hashed(key.into()))?)
    }

    pub(crate) fn get_mut(&mut self, xid: Xid) -> Option<&mut Transaction> {
        match self.by_xid.entry(xid) {
            Entry::Occupied(known) => Some(known.into_mut()),
            Entry::Vacant(place) => {
                let packed = self.packed.remove(xid)?;
                self.to_pack.push_back(xid);
                Some(place.insert(Box::new(packed.unpack())))
            }
        }
    }

    pub(crate) fn count(&self, status: Status) -> u64 {
        self.by_status[slot(status)].len() as u64
    }

    pub(crate) fn insert(&mut self, transaction: Transaction) {
        let xid = transaction.xid;
        self.by_status[slot(transaction.status)].insert(xid, ());
        if let Some(keyed) = transaction.keyed() {
            self.by_key.insert(hashed(Arc::clone(&keyed.key)), xid);
        }
        self.by_xid.insert(xid, Box::new(transaction));
    }

    /// Updates the indexes. Must be called after every change of a transaction's status.
    pub(crate) fn status_changed(&mut self, xid: Xid, from: Status, to: Status) {
        self.by_status[slot(from)].remove(xid);
        self.by_status[slot(to)].insert(xid, ());
        if to.has_ended() {
            self.to_pack.push_back(xid);
            self.pack_beyond(ENDED_UNPACKED);
        }
    }

    /// Inserts a transaction from a snapshot, and compresses it immediately if it has ended.
    pub(crate) fn restore(&mut self, transaction: Transaction) {
        if transaction.status.has_ended() {
            self.to_pack.push_back(transaction.xid);
        }
        self.insert(transaction);
        self.pack_beyond(0);
    }

    fn pack_beyond(&mut self, kept: usize) {
        let surplus = self.to_pack.len().saturating_sub(kept);
        for xid in self.to_pack.drain(..surplus) {
            // The transaction's retention may have ended since it was queued for compression.
            if let Some(ended) = self.by_xid.remove(&xid) {
                self.packed.insert(xid, self.packer.pack(&ended));
            }
        }
    }

    pub(crate) fn remove(&mut self, xid: Xid) -> Option<Transaction> {
        let transaction = match self.by_xid.remove(&xid) {
            Some(transaction) => *transaction,
            None => self.packed.remove(xid)?.unpack(),
        };
        self.by_status[slot(transaction.status)].remove(xid);
        if let Some(keyed) = transaction.keyed() {
            self.by_key.remove(&hashed(Arc::clone(&keyed.key)));
        }
        Some(transaction)
    }

    /// Returns the transactions with XIDs above `after`, in ascending order.
    pub(crate) fn after(&self, after: Option<Xid>) -> impl Iterator<Item = &Transaction> {
        self.walk(&Status::ALL, Walk::Up(after))
    }

    /// Returns all transactions in ascending order. Compressed ones are decompressed without being
    /// cached.
    pub(crate) fn iter_uncached(&self) -> impl Iterator<Item = Cow<'_, Transaction>> {
        let look = |xid| match self.packed(xid) {
            Some(packed) => Some(Cow::Owned(packed.unpack())),
            None => self.get(xid).map(Cow::Borrowed),
        };
        self.xids(&Status::ALL, Walk::Up(None)).filter_map(look)
    }

    /// Returns the transactions that have not ended, in ascending order.
    pub(crate) fn open(&self) -> impl Iterator<Item = &Transaction> {
        let mut statuses = Status::ALL.to_vec();
        statuses.retain(|status| !status.has_ended());
        self.walk(&statuses, Walk::Up(None))
    }

    pub(crate) fn walk<'a>(
        &'a self,
        statuses: &[Status],
        walk: Walk,
    ) -> impl Iterator<Item = &'a Transaction> + use<'a> {
        self.xids(statuses, walk).filter_map(|xid| self.get(xid))
    }

    pub(crate) fn xids<'a>(
        &'a self,
        statuses: &[Status],
        walk: Walk,
    ) -> impl Iterator<Item = Xid> + use<'a> {
        let slots: BTreeSet<usize> = statuses.iter().copied().map(slot).collect();
        let sets = slots
            .into_iter()
            .map(|slot| &self.by_status[slot])
            .filter(|set| set.len() > 0);
        let mut lines: Vec<_> = sets
            .map(|set| walk.along(set.keys(walk.range())).peekable())
            .collect();
        core::iter::from_fn(move || {
            let heads = lines
                .iter_mut()
                .filter_map(|line| Some((*line.peek()?, line)));
            let (_, first) = match walk {
                Walk::Up(_) => heads.min_by_key(|(xid, _)| *xid),
                Walk::Down(_) => heads.max_by_key(|(xid, _)| *xid),
            }?;
            first.next()
        })
    }
}

/// The direction of a listing, and the XID after which it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walk {
    /// Oldest first.
    Up(Option<Xid>),
    /// Newest first.
    Down(Option<Xid>),
}

impl Walk {
    /// Returns a listing position with the same direction that continues after `xid`.
    #[must_use]
    pub fn behind(self, xid: Xid) -> Self {
        match self {
            Self::Up(_) => Self::Up(Some(xid)),
            Self::Down(_) => Self::Down(Some(xid)),
        }
    }

    pub(crate) fn range(self) -> (Bound<Xid>, Bound<Xid>) {
        match self {
            Self::Up(Some(xid)) => (Bound::Excluded(xid), Bound::Unbounded),
            Self::Down(Some(xid)) => (Bound::Unbounded, Bound::Excluded(xid)),
            Self::Up(None) | Self::Down(None) => (Bound::Unbounded, Bound::Unbounded),
        }
    }

    pub(crate) fn along<I: DoubleEndedIterator>(
        self,
        mut range: I,
    ) -> impl Iterator<Item = I::Item> {
        core::iter::from_fn(move || match self {
            Self::Up(_) => range.next(),
            Self::Down(_) => range.next_back(),
        })
    }
}

const fn slot(status: Status) -> usize {
    match status {
        Status::Active => 0,
        Status::Committing => 1,
        Status::Committed => 2,
        Status::RollingBack => 3,
        Status::RolledBack => 4,
        Status::Stuck(Decision::Commit | Decision::RollBack) => 5,
        Status::PreCommitted => 6,
        Status::Delegated => 7,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Timestamp, WallTime};

    const MANY: u64 = 3 * ENDED_UNPACKED as u64;

    fn xid(number: u64) -> Xid {
        Xid::new(number).expect("not zero")
    }

    fn ended(number: u64) -> Transaction {
        let name = alloc::format!("number {number}").into();
        Transaction {
            status: Status::Committed,
            ended_at: Some(Timestamp(number + 1)),
            ..Transaction::new(xid(number), name, Timestamp(number), WallTime(7))
        }
    }

    fn many() -> Transactions {
        let mut known = Transactions::default();
        for number in 1..=MANY {
            known.insert(ended(number));
            known.status_changed(xid(number), Status::Committing, Status::Committed);
        }
        known
    }

    #[test]
    fn older_ended_transactions_are_compressed_and_stay_readable() {
        let known = many();
        assert_eq!(
            (known.by_xid.len(), known.len() as u64),
            (ENDED_UNPACKED, MANY)
        );
        assert!(
            known
                .iter_uncached()
                .map(Cow::into_owned)
                .eq((1..=MANY).map(ended))
        );
        assert!(known.packed.iter().all(|(_, packed)| !packed.was_read()));
        assert!(known.after(None).cloned().eq((1..=MANY).map(ended)));
    }

    #[test]
    fn compressed_transaction_can_be_modified_and_removed() {
        let mut known = many();
        assert_eq!(known.get(xid(1)), Some(&ended(1)));
        known.get_mut(xid(1)).expect("known").lease_ended = true;
        assert_ne!(known, many());
        known.pack_beyond(0);
        assert!(known.get(xid(1)).is_some_and(|changed| changed.lease_ended));
        assert_eq!(known.remove(xid(2)), Some(ended(2)));
        assert!(!known.contains(xid(2)) && known.contains(xid(3)));
        assert_eq!(known.count(Status::Committed), MANY - 1);
    }
}
