//! Remembers when each global transaction first read from a database.
//!
//! A plain read sees changes that may still be undone. A write that comes after the undo finds no
//! row lock in its way, and would overwrite the restored row with a value computed from the undone
//! one. So a branch fails if one of its rows was undone after its transaction first read.

use std::collections::HashMap;

use accede_proto::Xid;
use parking_lot::Mutex;

use crate::limits;

/// Tells which of the database's transactions had ended at some moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// None from this id on had ended.
    pub(super) unassigned: i64,
    /// Nor had these.
    pub(super) running: Vec<i64>,
}

impl Snapshot {
    /// Reads PostgreSQL's `xmin:xmax:running,…`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (unassigned, running) = text.split_once(':')?.1.split_once(':')?;
        let running = running.split_terminator(',').map(|id| id.parse().ok());
        Some(Self {
            unassigned: unassigned.parse().ok()?,
            running: running.collect::<Option<_>>()?,
        })
    }

    /// Sees only what both see.
    fn earlier(mut self, other: Self) -> Self {
        self.unassigned = self.unassigned.min(other.unassigned);
        self.running.extend(other.running);
        self.running.retain(|&id| id < self.unassigned);
        self.running.sort_unstable();
        self.running.dedup();
        self
    }
}

/// The first reads of the global transactions that have used a pool most recently. The agent is not
/// told when one ends, so the older of two generations is dropped when the newer is full.
#[derive(Debug, Default)]
pub(crate) struct Reads(Mutex<[HashMap<Xid, Snapshot>; 2]>);

impl Reads {
    /// The snapshot from before the transaction's first read.
    pub(super) fn first(&self, xid: Xid) -> Option<Snapshot> {
        let [newer, older] = &*self.0.lock();
        newer.get(&xid).or_else(|| older.get(&xid)).cloned()
    }

    pub(super) fn note(&self, xid: Xid, snapshot: Snapshot) {
        let [newer, older] = &mut *self.0.lock();
        let known = newer.remove(&xid).or_else(|| older.remove(&xid));
        if newer.len() >= limits::MAX_REMEMBERED_READERS {
            *older = std::mem::take(newer);
        }
        newer.insert(xid, known.into_iter().fold(snapshot, Snapshot::earlier));
    }

    /// The application will read again.
    pub(super) fn forget(&self, xid: Xid) {
        for generation in &mut *self.0.lock() {
            generation.remove(&xid);
        }
    }
}

/// What the statements of one local transaction may have built on.
#[derive(Debug, Default)]
pub(super) struct Basis {
    /// From before its own first read.
    pub(super) snapshot: Option<Snapshot>,
    /// Its next statement reads rows that it does not lock, so it needs that snapshot.
    pub(super) reads: bool,
    /// The application gets such rows, and may use them in later local transactions.
    pub(super) returns: bool,
    /// It has run a query, so running it again gives the application current values.
    pub(super) has_queried: bool,
    /// It writes values of the application over existing rows, unlike `SET n = n + 1`.
    pub(super) assigns: bool,
    /// The global transaction had read before the local one began.
    pub(super) follows_reads: Option<bool>,
}

impl Basis {
    pub(super) fn needs_snapshot(&self) -> bool {
        self.reads && self.snapshot.is_none()
    }

    /// An undo of its rows that this snapshot does not see makes it fail.
    pub(super) fn since(&self, reads: &Reads, xid: Option<Xid>) -> Option<Snapshot> {
        let earlier = xid
            .filter(|_| self.assigns)
            .and_then(|xid| reads.first(xid));
        let both = earlier.into_iter().chain(self.snapshot.clone());
        both.reduce(Snapshot::earlier)
    }

    /// Whether running the local transaction again replaces what it has built on.
    pub(super) fn is_renewed_by_retry(&self) -> bool {
        self.has_queried || self.follows_reads != Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::xid;

    fn snapshot(text: &str) -> Snapshot {
        Snapshot::parse(text).expect("it is valid")
    }

    #[test]
    fn a_transaction_keeps_what_none_of_its_reads_saw() {
        let reads = Reads::default();
        reads.note(xid(1), snapshot("5:20:5,12,17"));
        reads.note(xid(1), snapshot("3:15:3,12"));
        reads.note(xid(1), snapshot("30:30:"));
        assert_eq!(reads.first(xid(1)), Some(snapshot("3:15:3,5,12")));
    }

    #[test]
    fn only_the_transactions_that_read_longest_ago_are_dropped() {
        let (reads, most) = (Reads::default(), limits::MAX_REMEMBERED_READERS as u64);
        for number in 1..=2 * most + 1 {
            reads.note(xid(number), snapshot("1:1:"));
        }
        assert_eq!(reads.first(xid(most)), None);
        assert!(reads.first(xid(most + 1)).is_some());
    }
}
