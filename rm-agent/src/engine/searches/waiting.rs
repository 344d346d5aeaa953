//! Waits at the coordinator for the writers that match a search.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use accede_proto::{
    Xid,
    v1::{AwaitWriters, AwaitedWriters, await_writers::Place},
};

use super::{AtPool, Dialect, Searcher};
use crate::{
    clock, limits,
    registrar::{RefusalCode, Refused},
};

/// The waits of one statement, over all its runs.
#[derive(Debug)]
pub(super) struct Waiting {
    /// How long they may take together, unless there is progress.
    patience: Duration,
    /// How long to wait for a coordinator that has been lost.
    outage_limit: Duration,
    /// When the first of them began.
    began: Option<Instant>,
    /// When a search ahead of it had last written the table, or a rollback had last ended a wait.
    moved: Option<Instant>,
    /// The writers that wait for this transaction.
    pub(super) in_cycle: BTreeSet<Xid>,
}

impl Waiting {
    pub(super) fn new(patience: Duration, outage_limit: Duration) -> Self {
        Self {
            patience,
            outage_limit,
            began: None,
            moved: None,
            in_cycle: BTreeSet::new(),
        }
    }

    fn elapsed(&mut self) -> Duration {
        clock::now() - *self.began.get_or_insert_with(clock::now)
    }

    /// The limit of the next wait. The transaction's own locks may be in the way of an undo, so none is long.
    fn next_limit(&mut self) -> Duration {
        let stalled = self.moved.map(|at| clock::now() - at);
        let left = self
            .patience
            .saturating_sub(stalled.unwrap_or(self.elapsed()));
        left.min(limits::SEARCH_PATIENCE)
    }

    /// Renews the patience, which is meant to end a deadlock. Otherwise a long queue would go on all at once, and
    /// roll back in a chain. The client's own timeouts still apply.
    pub(super) fn note_move<DB: Dialect>(&mut self, (pool, searcher): (&AtPool<DB>, &Searcher)) {
        let has_own_timeout = searcher.wait_limit + limits::LOCK_WAIT_MARGIN < pool.lock_wait();
        if !has_own_timeout || self.elapsed() + self.patience <= searcher.wait_limit {
            self.moved = Some(clock::now());
        }
    }

    /// Without any, it only asks how far the writers have got.
    pub(super) fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
    }

    /// Waits while the patience lasts, and returns the writers that have not committed. A statement that
    /// runs afterward, or can run again, waits `until_undone`.
    pub(super) async fn wait<DB: Dialect>(
        &mut self,
        (pool, searcher): (&AtPool<DB>, &Searcher),
        mut request: AwaitWriters,
    ) -> Result<AwaitedWriters, Refused> {
        let mut left = AwaitedWriters::default();
        loop {
            let (sent, limit) = (clock::now(), self.next_limit());
            request.writers = self
                .ask((pool, searcher), &request, limit, &mut left)
                .await?;
            // The coordinator ends a wait early if it is of no use.
            let has_ended_early = clock::now() + Duration::from_millis(1) < sent + limit;
            let is_over =
                has_ended_early || !left.rolling_back.is_empty() || self.next_limit().is_zero();
            if is_over || request.writers.is_empty() {
                break;
            }
        }
        left.undecided = std::mem::replace(&mut request.writers, left.rolling_back.clone());
        // A rollback takes little longer, and then the statement need not fail.
        if request.until_undone && !request.writers.is_empty() && !self.patience.is_zero() {
            left.rolling_back.clear();
            self.ask(
                (pool, searcher),
                &request,
                limits::SEARCH_PATIENCE,
                &mut left,
            )
            .await?;
        }
        Ok(left)
    }

    /// Waits once, adds the rollbacks to `all`, and returns the writers that are still undecided.
    async fn ask<DB: Dialect>(
        &mut self,
        (pool, searcher): (&AtPool<DB>, &Searcher),
        request: &AwaitWriters,
        limit: Duration,
        all: &mut AwaitedWriters,
    ) -> Result<Vec<u64>, Refused> {
        let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let place = (request.until_undone && !limit.is_zero()).then(|| Place {
            age_ms: millis(self.elapsed()),
            is_last_wait: self.patience <= limits::SEARCH_PATIENCE && !request.until_visible,
        });
        let request = AwaitWriters {
            wait_limit_ms: millis(limit),
            place,
            ..request.clone()
        };
        let awaited = pool.registrar().await_writers(request, self.outage_limit);
        let awaited = pool.ask_coordinator(searcher.kind, awaited).await?;
        self.in_cycle
            .extend(awaited.in_cycle.into_iter().filter_map(Xid::from_u64));
        all.undone.extend(awaited.undone);
        all.rolling_back.extend(awaited.rolling_back);
        if awaited.is_overtaken {
            all.is_overtaken = true;
            self.note_move((pool, searcher));
        }
        all.follows_ordinary_work |= awaited.follows_ordinary_work;
        all.is_searcher_decided = awaited.is_searcher_decided;
        Ok(awaited.undecided)
    }

    /// The error of an ordinary write whose wait has ended before the decision. `what` names its subject.
    pub(super) fn refusal(&mut self, writer: u64, what: &str) -> Refused {
        let (code, why) = if self.next_limit().is_zero() {
            (
                RefusalCode::LockWaitTimedOut,
                "has not ended within the lock timeout",
            )
        } else {
            (
                RefusalCode::HolderBlocked,
                "may be waiting for this local transaction's locks",
            )
        };
        let message = format!(
            "{what} that global transaction {writer:016x} may still undo, and that {why}; run \
             `accede tx why {writer:016x}`, and retry"
        );
        Refused {
            holder: Xid::from_u64(writer),
            ..Refused::new(code, message)
        }
    }
}
