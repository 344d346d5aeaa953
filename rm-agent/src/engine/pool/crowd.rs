//! Keeps the cost of an ordinary write and of SKIP LOCKED from growing with the number of open transactions.
//!
//! Such a statement normally reads the open undo records, so that it does not depend on the coordinator. If
//! there are many, it asks the coordinator first. A branch holds its row locks from before its commit until
//! it can no longer be undone, so a row or a table without a lock is decided. Any other answer, or none, leads to the
//! records as usual.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::time::timeout;

use super::AtPool;
use crate::{
    clock,
    engine::dialect::Dialect,
    limits,
    registrar::{LockKey, RowCheck, RowLocks},
};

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

    /// In a crowd, the transactions that can still undo rows of tables with these names, and perhaps others.
    pub(crate) async fn writers_in_crowd<'a>(
        &self,
        tables: impl Iterator<Item = &'a str>,
    ) -> Option<BTreeSet<i64>> {
        let tables = Vec::from_iter(tables.map(str::to_owned));
        // The coordinator knows the case of no other letters.
        if !tables.iter().all(|name| name.is_ascii()) || !self.is_crowded() {
            return None;
        }
        let writers = self.registrar().writers(self.resource(), tables);
        let writers = self.unless_slow(writers).await.flatten()?;
        Some(writers.into_iter().map(u64::cast_signed).collect())
    }

    async fn unless_slow<T>(&self, answer: impl Future<Output = T>) -> Option<T> {
        let answer = Box::pin(timeout(limits::CROWD_PATIENCE, answer)).await;
        if answer.is_err() {
            self.crowd().0.lock().paused_until = Some(clock::now() + limits::SHORTCUT_PAUSE);
        }
        answer.ok()
    }
}
