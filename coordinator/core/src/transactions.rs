//! The known transactions: found by XID at once, looked through in order.

use alloc::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    vec::Vec,
};
use core::ops::Bound;

use crate::{hash::HashMap, id::Xid, reply::Decision, status::Status, transaction::Transaction};

/// Every transaction from its begin until it is forgotten.
///
/// Nearly every command looks one up several times, and with a million of them the path through a
/// tree costs more than all else a command does; the order is needed by snapshots and people only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transactions {
    by_xid: HashMap<Xid, Box<Transaction>>,
    /// Apart, so that a list of the few that are stuck costs what it finds.
    by_status: [BTreeSet<Xid>; Status::ALL.len()],
    /// A tree, because callers choose the keys and the hasher is fixed.
    by_key: BTreeMap<Arc<str>, Xid>,
}

impl Transactions {
    pub(crate) fn len(&self) -> usize {
        self.by_xid.len()
    }

    pub(crate) fn contains(&self, xid: Xid) -> bool {
        self.by_xid.contains_key(&xid)
    }

    pub(crate) fn get(&self, xid: Xid) -> Option<&Transaction> {
        self.by_xid.get(&xid).map(Box::as_ref)
    }

    pub(crate) fn with_key(&self, key: &str) -> Option<&Transaction> {
        self.get(*self.by_key.get(key)?)
    }

    pub(crate) fn get_mut(&mut self, xid: Xid) -> Option<&mut Transaction> {
        self.by_xid.get_mut(&xid).map(Box::as_mut)
    }

    pub(crate) fn count(&self, status: Status) -> u64 {
        self.by_status[slot(status)].len() as u64
    }

    pub(crate) fn insert(&mut self, transaction: Transaction) {
        let xid = transaction.xid;
        self.by_status[slot(transaction.status)].insert(xid);
        if let Some(keyed) = transaction.keyed() {
            self.by_key.insert(Arc::clone(&keyed.key), xid);
        }
        self.by_xid.insert(xid, Box::new(transaction));
    }

    /// Must follow every change of a status.
    pub(crate) fn turned(&mut self, xid: Xid, from: Status, to: Status) {
        self.by_status[slot(from)].remove(&xid);
        self.by_status[slot(to)].insert(xid);
    }

    pub(crate) fn remove(&mut self, xid: Xid) -> Option<Box<Transaction>> {
        let transaction = self.by_xid.remove(&xid)?;
        self.by_status[slot(transaction.status)].remove(&xid);
        if let Some(keyed) = transaction.keyed() {
            self.by_key.remove(&keyed.key);
        }
        Some(transaction)
    }

    /// In ascending order, from the first above `after`.
    pub(crate) fn after(&self, after: Option<Xid>) -> impl Iterator<Item = &Transaction> {
        self.walk(&Status::ALL, Walk::Up(after))
    }

    pub(crate) fn walk<'a>(
        &'a self,
        statuses: &[Status],
        walk: Walk,
    ) -> impl Iterator<Item = &'a Transaction> + use<'a> {
        let slots: BTreeSet<usize> = statuses.iter().copied().map(slot).collect();
        let sets = slots
            .into_iter()
            .map(|slot| &self.by_status[slot])
            .filter(|set| !set.is_empty());
        let mut lines: Vec<_> = sets
            .map(|set| walk.along(set.range(walk.range())).peekable())
            .collect();
        core::iter::from_fn(move || {
            let heads = lines
                .iter_mut()
                .filter_map(|line| Some((**line.peek()?, line)));
            let (_, first) = match walk {
                Walk::Up(_) => heads.min_by_key(|(xid, _)| *xid),
                Walk::Down(_) => heads.max_by_key(|(xid, _)| *xid),
            }?;
            self.get(*first.next()?)
        })
    }
}

/// Which way a list goes through the XIDs, and behind which one it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walk {
    /// The oldest first.
    Up(Option<Xid>),
    /// The newest first.
    Down(Option<Xid>),
}

impl Walk {
    /// The rest of the walk.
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
