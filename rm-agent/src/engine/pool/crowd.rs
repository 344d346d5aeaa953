//! Keeps the cost of an ordinary write and of SKIP LOCKED from growing with the number of open transactions.
//!
//! Such a statement normally reads the open undo records, so that it does not depend on the coordinator. If
//! there are many, it asks the coordinator first. A branch holds its row locks from before its commit until
//! it can no longer be undone, so a row or a table without a lock is decided. Any other answer, or none, leads to the
//! records as usual.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::v1::{AskWriters, writers::Branch};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::AtPool;
use crate::{
    clock,
    engine::dialect::Dialect,
    limits,
    registrar::{LockKey, RowCheck, RowLocks},
};

/// For how many sets of tables a listing is kept.
const MOST_LISTINGS: usize = 64;

/// The XID and the branch of an undo record, as `undo_log` has them.
pub(crate) type RecordId = (i64, i32);

/// What has been read of some undo records.
pub(crate) type Listing<R> = BTreeMap<RecordId, Arc<R>>;

/// Splits `ids` into the listing of those that are `known`, and the others. A record never changes.
pub(crate) fn relist<R>(known: &Listing<R>, ids: Vec<RecordId>) -> (Listing<R>, Vec<RecordId>) {
    let mut new = Vec::new();
    let listed = ids.into_iter().filter_map(|id| {
        let record = known.get(&id);
        new.extend(record.is_none().then_some(id));
        Some((id, Arc::clone(record?)))
    });
    (listed.collect(), new)
}

/// The last listing for each set of tables during a crowd, whose records need not be fetched again.
#[derive(Debug)]
pub(crate) struct Listings<R>(Mutex<HashMap<Vec<String>, Arc<Listing<R>>>>);

impl<R> Default for Listings<R> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<R> Listings<R> {
    pub(crate) fn last(&self, tables: &[String]) -> Arc<Listing<R>> {
        self.0.lock().get(tables).cloned().unwrap_or_default()
    }

    pub(crate) fn keep(&self, tables: &[String], listing: &Arc<Listing<R>>) {
        let mut listings = self.0.lock();
        if listings.len() >= MOST_LISTINGS {
            listings.clear();
        }
        listings.insert(tables.to_vec(), Arc::clone(listing));
    }

    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }
}

#[derive(Debug, Default)]
pub(crate) struct Crowd(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    records: usize,
    counted_at: Option<Instant>,
    writes_since_count: u32,
    /// The coordinator has not answered in time, and is left alone until then.
    paused_until: Option<Instant>,
}

impl Crowd {
    /// Notes how many undo records are open.
    pub(crate) fn note_count(&self, records: usize) {
        let mut state = self.0.lock();
        (state.records, state.counted_at) = (records, Some(clock::now()));
    }

    /// Notes an ordinary write, and returns whether the caller should have the records counted.
    pub(crate) fn is_count_due(&self) -> bool {
        let (mut state, now) = (self.0.lock(), clock::now());
        state.writes_since_count = state.writes_since_count.saturating_add(1);
        let is_due = state.writes_since_count >= limits::CROWD_COUNT_WRITES
            && (state.counted_at).is_none_or(|at| now >= at + limits::CROWD_COUNT_KEPT);
        if is_due {
            (state.writes_since_count, state.counted_at) = (0, Some(now));
        }
        is_due
    }
}

impl<DB: Dialect> AtPool<DB> {
    pub(crate) fn crowd(&self) -> &Crowd {
        &self.inner.crowd
    }

    /// Whether an ordinary write should ask the coordinator before it reads the undo records.
    pub(crate) fn is_crowded(&self) -> bool {
        self.has_crowd_of(limits::CROWD)
    }

    /// The same for a write for which that pays only with more than this many records.
    pub(crate) fn has_crowd_of(&self, records: usize) -> bool {
        if self.crowd().is_count_due() {
            DB::count_open_records(self);
        }
        let state = self.crowd().0.lock();
        state.records > records
            && (state.paused_until).is_none_or(|end| clock::now() >= end)
            && self.registrar().is_connected()
    }

    /// Whether there is a crowd, and the coordinator confirms at once that these rows have no locks.
    pub(crate) async fn is_free_in_crowd(&self, locks: &RowLocks) -> bool {
        if locks.exclusive.len() + locks.shared.len() > limits::CROWD || !self.is_crowded() {
            return false;
        }
        let (registrar, request) = (self.registrar(), |keys: &[LockKey]| RowCheck {
            xid: None,
            resource: self.resource().into(),
            row_locks: keys.to_vec(),
            wait_limit: Duration::ZERO,
        });
        let are_free = async {
            let (exclusive, shared) = (&locks.exclusive, &locks.shared);
            (exclusive.is_empty() || registrar.check_locks(request(exclusive)).await.is_ok())
                && (shared.is_empty()
                    || registrar.check_shared_locks(request(shared)).await.is_ok())
        };
        self.unless_slow(are_free).await.unwrap_or(false)
    }

    /// In a crowd, the branches that can still undo rows of tables with these names, and perhaps others.
    /// Some may not have committed their records yet.
    pub(crate) async fn writers_in_crowd(&self, tables: &[String]) -> Option<Vec<RecordId>> {
        // The coordinator knows the case of no other letters.
        if !tables.iter().all(|name| name.is_ascii()) || !self.is_crowded() {
            return None;
        }
        let writers = self.registrar().writers(AskWriters {
            resource: self.resource().to_owned(),
            tables: tables.to_vec(),
            ..AskWriters::default()
        });
        let writers = self.unless_slow(writers).await.flatten()?;
        let id = |it: &Branch| (it.xid.cast_signed(), it.branch.cast_signed());
        Some(writers.branches.iter().map(id).collect())
    }

    async fn unless_slow<T>(&self, answer: impl Future<Output = T>) -> Option<T> {
        let answer = Box::pin(timeout(limits::CROWD_PATIENCE, answer)).await;
        if answer.is_err() {
            self.crowd().0.lock().paused_until = Some(clock::now() + limits::SHORTCUT_PAUSE);
        }
        answer.ok()
    }
}
