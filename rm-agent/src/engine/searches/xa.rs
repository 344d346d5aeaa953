//! Makes a statement in XA wait for the [hidden](super::hidden) rows of prepared branches.
//!
//! Unlike a held session, a branch cannot see the earlier branches of its own transaction, and a wait for
//! those would never end. Such a statement is refused. So is a query whose transaction keeps a snapshot that lacks
//! the rows of a branch which was prepared before it.

use std::{collections::VecDeque, time::Instant};

use accede_proto::{
    Xid,
    rows::{Changes, Footprint, Hiders},
    v1::{AwaitWriters, RowSet},
};
use tokio::time::{sleep, timeout};

use super::{AtPool, Dialect, Searcher, hidden::identity, waiting::Waiting};
use crate::{
    clock,
    error::Error,
    limits,
    registrar::{RefusalCode, Refused, quiet::Quiet},
};

fn wanted<'f>(footprint: &'f Footprint, searcher: &Searcher) -> impl Iterator<Item = &'f RowSet> {
    let waits = searcher.kind.xid().is_some() || searcher.reader.waits;
    footprint.sought().filter(move |_| waits)
}

fn unreachable() -> Refused {
    let message =
        "only the coordinator knows which undecided rows this statement would miss; retry it later";
    Refused::new(RefusalCode::Unreachable, message)
}

/// The latest queries that have not waited, oldest first.
#[derive(Debug, Default)]
pub(crate) struct StaleReads(VecDeque<(Footprint, Instant)>);

impl StaleReads {
    /// Follows a statement. If it is a write, this returns the changes that it must not overwrite, each with the
    /// time of the query that may have missed them.
    pub(crate) fn note(
        &mut self,
        footprint: &Footprint,
        searcher: &Searcher,
    ) -> Vec<(RowSet, Instant)> {
        let (reads, now, mut missed) = (&mut self.0, clock::now(), Vec::new());
        if searcher.kind.xid().is_some() || searcher.reader.waits {
            return missed;
        }
        reads.retain(|(_, at)| now < *at + limits::XA_STALE_READS.1);
        for written in &footprint.overwritten {
            let mut overlaps = reads
                .iter()
                .rev()
                .filter_map(|(read, at)| Some((read.overwritten_by(written)?, *at)));
            missed.extend(overlaps.next());
        }
        match (footprint.changed.is_empty(), footprint.found.is_empty()) {
            (false, _) => {}
            (true, false) => reads.push_back((footprint.clone(), now)),
            // It locks its rows, and so sees their latest values.
            (true, true) => reads.retain(|(read, _)| {
                let mut locked = footprint.searched.iter().chain(&footprint.looked_up);
                !locked.any(|it| read.found.iter().any(|found| found.table == it.table))
            }),
        }
        reads.drain(..reads.len().saturating_sub(limits::XA_STALE_READS.0));
        missed
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// Whether a statement may have to wait, or to be [checked](Self::check_stale_reads).
    pub(crate) fn may_wait_in_xa(
        &self,
        footprint: &Footprint,
        searcher: &Searcher,
        snapshot: Option<Instant>,
    ) -> bool {
        if searcher.kind.xid().is_none() && !searcher.reader.waits {
            return !footprint.overwritten.is_empty();
        }
        let tables = Vec::from_iter(wanted(footprint, searcher).map(|it| it.table.clone()));
        self.renew_quiet(&tables);
        let is_quiet =
            |it: Quiet| clock::now() <= it.until && snapshot.is_none_or(|at| it.since <= at);
        !tables.is_empty() && !self.quiet(&tables).is_some_and(is_quiet)
    }

    /// `snapshot` is the time of an earlier statement's snapshot that this one may see. Returns whether that must
    /// be [checked](Self::check_snapshot).
    ///
    /// # Errors
    /// If the statement may miss rows of its own global transaction, or has waited too long.
    pub(crate) async fn before_xa_statement(
        &self,
        footprint: &Footprint,
        searcher: &Searcher,
        snapshot: Option<Instant>,
    ) -> Result<bool, Error> {
        let rows = Vec::from_iter(wanted(footprint, searcher).cloned());
        if rows.is_empty() {
            return Ok(false);
        }
        let xid = searcher.kind.xid();
        let queued = xid.map(|xid| (xid, identity(&rows)));
        let ask = async || {
            let mut hiders = self.ask_hiders(&rows, snapshot, queued).await?;
            let may_be_outdated = snapshot.is_some() && hiders.list.iter().any(|it| it.was_hidden);
            hiders.list.retain(|it| !it.is_visible);
            let hiders = self.without_proven(hiders, (&rows, &footprint.proofs), queued);
            Some((hiders.await?, may_be_outdated))
        };
        let deadline = clock::now() + searcher.wait_limit;
        let (hiders, may_be_outdated) = loop {
            match ask().await {
                Some(answer) => break answer,
                // Ordinary work must go on without the coordinator.
                None if xid.is_none() => return Ok(false),
                None if clock::now() < deadline => sleep(limits::BLOCKED_AGAIN).await,
                None => return Err(unreachable().into()),
            }
        };
        match hiders.list.iter().find(|it| Some(it.xid) == xid) {
            Some(own) if own.is_assumed => {
                let message = "the coordinator has restarted or changed its leader since this transaction's \
                               earlier XA branch, whose rows this statement may miss; retry the global transaction";
                Err(Refused::new(RefusalCode::HolderBlocked, message).into())
            }
            Some(_) => Err(Error::Statement {
                part: format!(
                    "it may search {} that an earlier XA branch of this transaction has changed, which stay \
                     invisible until the global commit",
                    hiders.subject()
                ),
                advice: "run both statements in one local transaction, or use AT or held sessions"
                    .to_owned(),
            }),
            None if hiders.call_for_wait() => {
                self.await_prepared(&hiders, searcher).await?;
                Ok(may_be_outdated)
            }
            None => Ok(may_be_outdated),
        }
    }

    /// Follows the wait of a query that will see the snapshot from this time.
    ///
    /// # Errors
    /// If that lacks some of these rows, although their branch had been prepared.
    pub(crate) async fn check_snapshot(&self, rows: &[RowSet], at: Instant) -> Result<(), Refused> {
        let mut hiders = self.hiders(rows, at).await.ok_or_else(unreachable)?;
        hiders.list.retain(|it| it.was_hidden && it.has_committed);
        let Some(writer) = hiders.list.first() else {
            return Ok(());
        };
        let message = format!(
            "this local transaction's snapshot lacks {} that global transaction {} has committed; retry the \
             local transaction, or use READ COMMITTED",
            hiders.subject(),
            writer.xid
        );
        Err(Refused::new(RefusalCode::HolderBlocked, message))
    }

    /// Precedes a write that would overwrite these changes, and fails if one of them commits.
    pub(crate) async fn check_stale_reads(
        &self,
        missed: Vec<(RowSet, Instant)>,
        searcher: &Searcher,
    ) -> Result<(), Refused> {
        for (rows, at) in missed {
            let mut hiders = self.hiders(&[rows], at).await.unwrap_or_default();
            hiders
                .list
                .retain(|it| it.was_hidden && Some(it.xid) != searcher.reader.enclosing);
            if hiders.call_for_wait() {
                let undone = self.await_prepared(&hiders, searcher).await?;
                if let Some(writer) = hiders
                    .list
                    .iter()
                    .find(|it| !undone.contains(&it.xid.as_u64()))
                {
                    let message = format!(
                        "the global transaction {} has committed a change of {} that an earlier query did not \
                         see; read again, and retry the local transaction",
                        writer.xid,
                        hiders.subject()
                    );
                    return Err(Refused::new(RefusalCode::HolderBlocked, message));
                }
            }
        }
        Ok(())
    }

    /// Returns the writers that have rolled back. The coordinator does not see who blocks a branch, so one that
    /// is blocked after the first second is taken to wait for the searcher.
    async fn await_prepared(
        &self,
        hiders: &Hiders,
        searcher: &Searcher,
    ) -> Result<Vec<u64>, Refused> {
        let (limit, mut undone) = (searcher.wait_limit, Vec::new());
        let mut request = self.request_for_hiders(searcher.kind.xid(), hiders);
        let mut waiting = Waiting::new(limit, limit);
        for (patience, holds_local_locks) in
            [(limit.min(limits::SEARCH_PATIENCE), false), (limit, true)]
        {
            waiting.set_patience(patience);
            let asked = AwaitWriters {
                holds_local_locks,
                ..request.clone()
            };
            let left = waiting.wait((self, searcher), asked).await?;
            undone.extend(left.undone);
            if left.undecided.is_empty() || left.is_searcher_decided {
                return Ok(undone);
            }
            request.writers = left.undecided;
        }
        let what = format!("this statement's search may match {}", hiders.subject());
        Err(waiting.refusal(request.writers[0], &what))
    }

    /// Follows the preparation of a branch. An earlier report would outlast a PREPARE that fails.
    pub(crate) async fn report_xa_branch(&self, xid: Xid, changes: Changes) {
        if changes.sets().is_empty() {
            return;
        }
        // The branch is prepared, so its commit must not fail. The report goes on during a longer outage.
        let pool = self.clone();
        let report = tokio::spawn(async move {
            if let Err(error) = pool
                .report_hidden(xid, changes.into_sets(), limits::XA_REPORT_PATIENCE)
                .await
            {
                tracing::warn!(%xid, %error, "could not report the rows of an XA branch, so searches may miss them");
            }
        });
        let _ = timeout(self.lock_wait(), report).await;
    }
}
