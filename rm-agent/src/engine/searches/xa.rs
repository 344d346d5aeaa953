//! Makes a statement in XA wait for the [hidden](super::hidden) rows of prepared branches.
//!
//! Unlike a held session, a branch cannot see the earlier branches of its own transaction, and a wait for
//! those would never end. Such a statement is refused.

use accede_proto::{
    Xid,
    rows::{Changes, Footprint, Hider},
    v1::{AwaitWriters, RowSet},
};
use tokio::time::sleep;

use super::{AtPool, Dialect, Searcher, waiting::Waiting};
use crate::{
    clock,
    error::Error,
    limits,
    registrar::{RefusalCode, Refused},
};

fn wanted(footprint: &Footprint, searcher: &Searcher) -> Vec<RowSet> {
    let all = footprint
        .found
        .iter()
        .chain(&footprint.searched)
        .chain(&footprint.looked_up);
    let waits = searcher.kind.xid().is_some() || searcher.reader.waits;
    all.filter(|_| waits).cloned().collect()
}

fn subject(hider: &Hider) -> String {
    match &*hider.table {
        "" => "rows".to_owned(),
        table => format!("rows of {table}"),
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// Whether [`before_xa_statement`](Self::before_xa_statement) has anything to do.
    pub(crate) fn may_wait_in_xa(&self, footprint: &Footprint, searcher: &Searcher) -> bool {
        let tables = Vec::from_iter(wanted(footprint, searcher).into_iter().map(|it| it.table));
        self.renew_quiet(&tables);
        !tables.is_empty() && self.quiet(&tables).is_none_or(|it| it.until < clock::now())
    }

    /// # Errors
    /// If the statement may miss rows of its own global transaction, or has waited too long.
    pub(crate) async fn before_xa_statement(
        &self,
        footprint: &Footprint,
        searcher: &Searcher,
    ) -> Result<(), Error> {
        let (rows, xid) = (wanted(footprint, searcher), searcher.kind.xid());
        if rows.is_empty() {
            return Ok(());
        }
        let deadline = clock::now() + searcher.wait_limit;
        let hiders = loop {
            match self.present_hiders(&rows, &footprint.proofs).await {
                Some(hiders) => break hiders.list,
                // Ordinary work must go on without the coordinator.
                None if xid.is_none() => return Ok(()),
                None if clock::now() < deadline => sleep(limits::BLOCKED_AGAIN).await,
                None => {
                    let message = "only the coordinator knows which undecided rows this statement \
                                   would miss; retry it later";
                    return Err(Refused::new(RefusalCode::Unreachable, message).into());
                }
            }
        };
        match hiders.iter().find(|it| Some(it.xid) == xid) {
            Some(own) => Err(Error::Statement {
                part: format!(
                    "it may search {} that an earlier XA branch of this transaction has changed, which stay \
                     invisible until the global commit",
                    subject(own)
                ),
                advice: "run both statements in one local transaction, or use AT or held sessions"
                    .to_owned(),
            }),
            None if hiders.is_empty() => Ok(()),
            None => Ok(self.await_prepared(&hiders, searcher).await?),
        }
    }

    /// The coordinator does not see who blocks a branch. So if a writer is blocked after the first second, it
    /// is taken to wait for the searcher.
    async fn await_prepared(&self, hiders: &[Hider], searcher: &Searcher) -> Result<(), Refused> {
        let (limit, mut request) = (
            searcher.wait_limit,
            self.request_for_hiders(searcher.kind.xid(), hiders),
        );
        let first = limit.min(limits::SEARCH_PATIENCE);
        let mut waiting = Waiting::new(limit, limit);
        for (patience, holds_local_locks) in [(first, false), (limit, true)] {
            waiting.set_patience(patience);
            let asked = AwaitWriters {
                holds_local_locks,
                ..request.clone()
            };
            let left = waiting.wait((self, searcher), asked).await?;
            if left.undecided.is_empty() || left.is_searcher_decided {
                return Ok(());
            }
            request.writers = left.undecided;
        }
        let what = format!("this statement's search may match {}", subject(&hiders[0]));
        Err(waiting.refusal(request.writers[0], &what))
    }

    /// Follows the registration of a branch.
    pub(crate) async fn report_xa_branch(&self, xid: Xid, changes: Changes) {
        // Only a lost leader does not respond, and the next one assumes that the branch hides all rows.
        if !changes.sets().is_empty()
            && let Err(error) = self
                .report_hidden(xid, changes.into_sets(), self.lock_wait())
                .await
        {
            tracing::debug!(%xid, %error, "could not report the rows of an XA branch");
        }
    }
}
