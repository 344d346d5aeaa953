//! Remembers when each global transaction first read from a database.
//!
//! A plain read sees changes that may still be undone. A write that comes after the undo finds no
//! row lock in its way, and would overwrite the restored row with a value computed from the undone
//! one. So a branch fails if one of its rows was undone after its transaction first read, unless
//! [`sources`] shows that it cannot have seen anything of the undone transaction.

pub(crate) mod sources;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicIsize, Ordering::Relaxed},
    },
    time::Instant,
};

use accede_proto::Xid;
use parking_lot::Mutex;
use sqlx::SqlStr;

use self::sources::{Locks, Record, Source, Sources, Undo};
use super::{AtPool, dialect::Dialect, planning::metadata_cache::MetadataCache, searches::View};
use crate::{
    at::{access::Names, lock_key::hash},
    clock,
    error::Error,
    limits,
    registrar::RowLocks,
};

/// Identifies the database's transactions that had ended at some moment. On MariaDB and MySQL, only
/// undos have ids, and they end in the order of their ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// No transaction with this id or a higher one had ended when the snapshot was taken (`xmax`).
    pub(crate) unassigned: i64,
    /// The transactions with ids below `unassigned` that were still running when the snapshot was
    /// taken.
    pub(crate) running: Arc<[i64]>,
}

impl Snapshot {
    /// Reads PostgreSQL's `xmin:xmax:running,…`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (unassigned, running) = text.split_once(':')?.1.split_once(':')?;
        let running = running.split_terminator(',').map(|id| id.parse().ok());
        Some(Self {
            unassigned: unassigned.parse().ok()?,
            running: running.collect::<Option<_>>()?,
        })
    }

    fn sees(&self, id: i64) -> bool {
        id < self.unassigned && !self.running.contains(&id)
    }

    /// Combines two snapshots into one that sees only the transactions that both see.
    pub(crate) fn earlier(self, other: Self) -> Self {
        if self == other {
            return other;
        }
        let unassigned = self.unassigned.min(other.unassigned);
        let running = self.running.iter().chain(&*other.running).copied();
        let running: BTreeSet<i64> = running.filter(|&id| id < unassigned).collect();
        Self {
            unassigned,
            running: running.into_iter().collect(),
        }
    }
}

/// A check for stale reads: a snapshot, and the hashes of the row locks whose rows must not have
/// been undone after it.
pub(crate) type Check = (Snapshot, Vec<i64>);

/// The read history of one global transaction.
#[derive(Debug)]
struct Reader {
    /// The snapshot from before the transaction's first read.
    first: Snapshot,
    /// The row lock hashes from the global transaction's local transactions that failed with a
    /// retryable error. The application reads these rows again, but may still hold old values of
    /// all other rows.
    retried: HashSet<i64>,
    /// The snapshot from before the first read that followed the latest retryable failure.
    again: Option<Snapshot>,
    /// The snapshot that covers the next read. A failure or a wait for a turn calls for a new one.
    recent: Option<Snapshot>,
    recent_at: Instant,
    sources: Sources,
}

/// The reads of the global transactions that have used a pool most recently. The agent does not
/// learn when a transaction ends, so it [asks](AtPool::forget_ended_readers) from time to time. In case
/// that frees too little, it keeps two generations and drops the older when the newer is full.
#[derive(Debug)]
pub(crate) struct Reads {
    readers: Mutex<[HashMap<Xid, Reader>; 2]>,
    /// How many more readers may be added before the coordinator is asked about all of them.
    until_asking: AtomicIsize,
    /// Lets the readers share the memory of their names.
    names: Mutex<HashSet<Names>>,
    /// Whether names hide further tables, as those of views and functions do.
    hiding: MetadataCache<Names, bool>,
}

impl Default for Reads {
    fn default() -> Self {
        Self {
            readers: Mutex::default(),
            until_asking: AtomicIsize::new(limits::READERS_BEFORE_ASKING.cast_signed()),
            names: Mutex::default(),
            hiding: MetadataCache::new(limits::MAX_REMEMBERED_STATEMENTS),
        }
    }
}

impl Reads {
    fn with<T>(&self, xid: Xid, inspect: impl FnOnce(&mut Reader) -> T) -> Option<T> {
        let [newer, older] = &mut *self.readers.lock();
        newer
            .get_mut(&xid)
            .or_else(|| older.get_mut(&xid))
            .map(inspect)
    }

    /// The snapshot from before the transaction's first read.
    pub(crate) fn first(&self, xid: Xid) -> Option<Snapshot> {
        self.with(xid, |reader| reader.first.clone())
    }

    /// The snapshot that covers the transaction's next read, or `None` if a new one is needed.
    pub(crate) fn current(&self, xid: Xid) -> Option<Snapshot> {
        self.with(xid, |reader| reader.recent.clone())?
    }

    pub(crate) fn note(&self, xid: Xid, snapshot: Snapshot) {
        let [newer, older] = &mut *self.readers.lock();
        let known = newer.remove(&xid).or_else(|| older.remove(&xid));
        if newer.len() >= limits::MAX_REMEMBERED_READERS {
            *older = std::mem::take(newer);
        }
        self.until_asking.fetch_sub(known.is_none().into(), Relaxed);
        let reader = match known {
            None => Reader {
                first: snapshot.clone(),
                recent: Some(snapshot),
                recent_at: clock::now(),
                sources: Sources::default(),
                retried: HashSet::new(),
                again: None,
            },
            Some(mut reader) => {
                if !reader.retried.is_empty() {
                    let again = reader.again.into_iter();
                    reader.again = Some(again.fold(snapshot.clone(), Snapshot::earlier));
                }
                if reader.recent.is_none() {
                    (reader.recent, reader.recent_at) = (Some(snapshot.clone()), clock::now());
                }
                reader.first = reader.first.earlier(snapshot);
                reader
            }
        };
        newer.insert(xid, reader);
    }

    /// Records through which names a statement reads, once its local transaction has a snapshot for it.
    pub(crate) fn note_source(&self, xid: Option<Xid>, basis: &mut Basis, names: Names) {
        basis.sources.add(Source {
            names,
            snapshot: basis.renewed.as_ref().or(basis.snapshot.as_ref()).cloned(),
            locks: Locks::None,
        });
        self.share(xid, basis);
    }

    /// Adds a local transaction's new sources to those of its global transaction, if that has read.
    pub(crate) fn share(&self, xid: Option<Xid>, basis: &mut Basis) {
        let new = &basis.sources.0[basis.shared_sources..];
        let add = |reader: &mut Reader| {
            let mut known = self.names.lock();
            if known.len() >= limits::MAX_REMEMBERED_STATEMENTS {
                known.clear();
            }
            for source in new {
                let names = known.get(&source.names).unwrap_or(&source.names).clone();
                known.insert(names.clone());
                reader.sources.add(Source {
                    names,
                    ..source.clone()
                });
            }
        };
        if let Some(xid) = xid.filter(|_| !new.is_empty())
            && self.with(xid, add).is_some()
        {
            basis.shared_sources = basis.sources.0.len();
        }
    }

    /// Records that a statement has waited for its turn, perhaps for an undo that later reads will see.
    pub(crate) fn note_wait(&self, xid: Option<Xid>, basis: &mut Basis) {
        let has_read = xid.and_then(|xid| self.with(xid, |reader| reader.recent = None));
        basis.is_outdated = basis.snapshot.is_some();
        basis.spans_wait |= basis.is_outdated || has_read.is_some();
    }

    /// Precedes a read of a table that was last `undone` then. An older snapshot would not show that the
    /// read comes after the undo.
    pub(crate) fn note_undo(&self, xid: Option<Xid>, basis: &mut Basis, undone: Instant) {
        let expire = |reader: &mut Reader| {
            reader
                .recent
                .take_if(|_| reader.recent_at <= undone)
                .is_some()
        };
        basis.spans_wait |= xid.and_then(|xid| self.with(xid, expire)) == Some(true);
        if basis.last_undo.replace(undone) != Some(undone) && basis.snapshot.is_some() {
            (basis.is_outdated, basis.spans_wait) = (true, true);
        }
    }

    /// Finds a transaction that has undone one of the keys in `check`, after this one may have seen its
    /// changes. `records` are all of each candidate. `hides_tables` asks the catalog about some names.
    pub(crate) async fn seen_undo<F: Future<Output = Result<bool, sqlx::Error>>>(
        &self,
        (xid, basis): (Option<Xid>, &Basis),
        ((since, keys), records): (&Check, Vec<Record>),
        hides_tables: impl Fn(Names) -> F,
    ) -> Result<Option<Xid>, sqlx::Error> {
        let undos = Undo::all_in(records, since, keys);
        if undos.is_empty() {
            return Ok(None);
        }
        let earlier = xid.and_then(|xid| self.with(xid, |reader| reader.sources.clone()));
        let mut sources = earlier.unwrap_or_default();
        sources.0.extend(basis.sources.0.iter().cloned());
        for (undone, names) in sources.suspects(&undos) {
            let Some(names) = names else {
                return Ok(Some(undone));
            };
            let hides = match self.hiding.peek(names) {
                Some(known) => known,
                None => {
                    let (began, hides) = (clock::now(), hides_tables(names.clone()).await?);
                    self.hiding.insert(names.clone(), hides, began);
                    hides
                }
            };
            if hides {
                return Ok(Some(undone));
            }
        }
        Ok(None)
    }

    /// The basis of a local transaction that begins now.
    pub(crate) fn new_basis(&self, xid: Option<Xid>) -> Basis {
        Basis {
            follows_reads: xid.is_some_and(|xid| self.first(xid).is_some()),
            ..Basis::default()
        }
    }

    /// Gives a local transaction that is about to return rows the snapshot of its global
    /// transaction's earlier reads, which saves taking another.
    pub(crate) fn reuse_snapshot(&self, xid: Option<Xid>, basis: &mut Basis) {
        if basis.returns && basis.snapshot.is_none() {
            basis.snapshot = xid.and_then(|xid| self.current(xid));
        }
    }

    /// Records the snapshot of a local transaction that is about to return rows.
    pub(crate) fn note_returned(&self, xid: Option<Xid>, basis: &mut Basis) {
        let returned = std::mem::take(&mut basis.returns).then(|| basis.snapshot.clone());
        if let (Some(xid), Some(snapshot)) = (xid, returned.flatten()) {
            self.note(xid, snapshot);
        }
    }

    /// Records that a local transaction has failed, and that the application will read its rows
    /// again.
    pub(crate) fn note_retry(&self, xid: Xid, basis: &Basis) {
        if !basis.follows_reads {
            for generation in &mut *self.readers.lock() {
                generation.remove(&xid);
            }
        } else if !basis.keys.is_empty() {
            self.with(xid, |reader| {
                reader.retried.extend(&basis.keys);
                (reader.again, reader.recent) = (None, None);
            });
        }
    }

    /// The checks for stale reads that a local transaction must pass in order to commit. `basis`
    /// describes what it has read and written. Escrow additions are exempt, because they depend on no
    /// earlier value.
    pub(crate) fn checks(
        &self,
        xid: Option<Xid>,
        basis: &mut Basis,
        locks: &RowLocks,
    ) -> Vec<Check> {
        if !basis.builds_on_reads && basis.snapshot.is_none() {
            return Vec::new();
        }
        let keys = locks.exclusive.iter().chain(&locks.shared);
        basis.keys = keys.map(|key| hash(key)).collect();
        let split = |reader: &mut Reader| {
            let (retried, others) = basis
                .keys
                .iter()
                .partition(|key| reader.retried.contains(key));
            vec![
                (Some(reader.first.clone()), others),
                (reader.again.clone(), retried),
            ]
        };
        let groups = xid
            .filter(|_| basis.builds_on_reads)
            .and_then(|xid| self.with(xid, split));
        let groups = groups.unwrap_or_else(|| vec![(None, basis.keys.clone())]);
        let check = |(earlier, keys): (Option<Snapshot>, Vec<i64>)| {
            let both = earlier.into_iter().chain(basis.snapshot.clone());
            both.reduce(Snapshot::earlier)
                .zip((!keys.is_empty()).then_some(keys))
        };
        groups.into_iter().filter_map(check).collect()
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// Forgets the reads of the transactions that have ended, in the background, whenever the number of
    /// readers has doubled. Each is thus asked about only a few times.
    pub(crate) fn forget_ended_readers(&self) {
        let postpone = |left: isize| (left <= 0).then_some(isize::MAX);
        let until_asking = &self.first_reads().until_asking;
        if until_asking.try_update(Relaxed, Relaxed, postpone).is_err() {
            return;
        }
        let pool = self.clone();
        tokio::spawn(async move {
            let reads = pool.first_reads();
            let xids = Vec::from_iter(reads.readers.lock().iter().flatten().map(|(xid, _)| *xid));
            let ended = pool.registrar().ended(pool.resource(), &xids).await;
            for generation in &mut *reads.readers.lock() {
                ended.iter().for_each(|xid| drop(generation.remove(xid)));
                generation.shrink_to_fit();
            }
            let next = (xids.len() - ended.len()).max(limits::READERS_BEFORE_ASKING);
            reads.until_asking.store(next.cast_signed(), Relaxed);
        });
    }
}

/// How many of a local transaction's query texts are remembered, to find out which tables it has
/// read.
const QUERIES: usize = 64;

/// What a local transaction has read and overwritten, for detecting a write that is based on a row
/// which has since been undone.
#[derive(Debug, Default)]
pub(crate) struct Basis {
    /// The snapshot from before the local transaction's first read.
    pub(crate) snapshot: Option<Snapshot>,
    /// The snapshot from before a statement that may have fixed what later reads see, although it
    /// returned no unlocked rows.
    pub(crate) before_read_view: Option<Snapshot>,
    /// The next statement reads rows without locking them, so `snapshot` must be taken before it
    /// runs.
    pub(crate) reads: bool,
    /// Unlocked rows are returned to the application, which may use them in later local
    /// transactions.
    pub(crate) returns: bool,
    /// The transaction's writes may depend on earlier reads, because it does more than insert rows
    /// and increment values (`SET n = n + 1`).
    pub(crate) builds_on_reads: bool,
    /// The global transaction had read from this database before the local transaction began.
    pub(crate) follows_reads: bool,
    /// The hashes of the row locks that were checked for stale reads.
    pub(crate) keys: Vec<i64>,
    /// The names of the tables whose values the transaction overwrites. An unknown name is empty.
    pub(crate) assigned: BTreeSet<Arc<str>>,
    queries: Vec<SqlStr>,
    pub(crate) sources: Sources,
    /// How many of `sources` the global transaction has.
    pub(crate) shared_sources: usize,
    /// A snapshot for the statements after a wait for a turn, if they see more than `snapshot` does.
    pub(crate) renewed: Option<Snapshot>,
    /// There has been such a wait, or an undo, since the latest snapshot.
    pub(crate) is_outdated: bool,
    /// The time of the latest undo that [`Reads::note_undo`] was told of.
    last_undo: Option<Instant>,
    /// There has been a wait or an undo since the first read, so the check is likely to find an undo.
    pub(crate) spans_wait: bool,
    /// The next statement reads rows that it does not lock.
    pub(crate) is_reading: bool,
    pub(crate) view: View,
}

impl Basis {
    pub(crate) fn needs_snapshot(&self) -> bool {
        self.reads && self.snapshot.is_none()
    }

    /// Records a query. It `is_plain` unless it locks its rows.
    pub(crate) fn note_select(&mut self, is_plain: bool, sql: Option<&SqlStr>) {
        self.reads |= is_plain;
        self.is_reading |= is_plain;
        self.returns |= is_plain;
        self.builds_on_reads = true;
        if self.queries.len() < QUERIES {
            self.queries.extend(sql.cloned());
        }
    }

    /// Records a write that `reads` other rows, and the table whose values it overwrites, if any.
    pub(crate) fn note_write(&mut self, reads: bool, assigned: Option<&Arc<str>>) {
        self.reads |= reads;
        self.is_reading |= reads;
        self.builds_on_reads |= assigned.is_some();
        self.assigned.extend(assigned.cloned());
    }

    /// The error for a local transaction one of whose rows `undone` has restored.
    pub(crate) fn stale_read(&self, undone: Xid) -> Error {
        Error::StaleRead {
            undone,
            is_read_again: self.is_renewed_by_retry(),
        }
    }

    /// Whether a retry of the local transaction repeats the reads that it depends on: it queries
    /// each table that it overwrites, or nothing was read before it.
    pub(crate) fn is_renewed_by_retry(&self) -> bool {
        let is_queried = |table: &Arc<str>| {
            let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
            let mut words = self
                .queries
                .iter()
                .flat_map(|sql| sql.as_str().split(is_separator));
            !table.is_empty() && words.any(|word| word.eq_ignore_ascii_case(table))
        };
        !self.follows_reads || self.assigned.iter().all(is_queried)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::xid;

    fn snapshot(text: &str) -> Snapshot {
        Snapshot::parse(text).expect("it is valid")
    }

    #[test]
    fn snapshots_of_one_transaction_combine_into_what_all_of_them_see() {
        let reads = Reads::default();
        reads.note(xid(1), snapshot("5:20:5,12,17"));
        reads.note(xid(1), snapshot("3:15:3,12"));
        reads.note(xid(1), snapshot("30:30:"));
        assert_eq!(reads.first(xid(1)), Some(snapshot("3:15:3,5,12")));
    }

    #[test]
    fn full_read_history_forgets_only_the_transactions_that_read_longest_ago() {
        let (reads, most) = (Reads::default(), limits::MAX_REMEMBERED_READERS as u64);
        for number in 1..=2 * most + 1 {
            reads.note(xid(number), snapshot("1:1:"));
        }
        assert_eq!(reads.first(xid(most)), None);
        assert!(reads.first(xid(most + 1)).is_some());
    }
}
