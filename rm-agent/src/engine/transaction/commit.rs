//! Commits a local transaction: row locks, registration, undo record, then the commit itself. The
//! steps are ordered so that the coordinator's view stays correct if a step is canceled or fails.

use accede_proto::Xid;
use futures_util::future::BoxFuture;

use super::{AtConnection, State};
use crate::{
    engine::{
        dialect::{Dialect, Written},
        transaction::{branch::Branch, state::CANCELLED, turns::LocalTurns},
        xa::Ending,
    },
    error::{Error, is_retryable, sqlx_form},
    registrar::RowLocks,
};

impl<DB: Dialect> AtConnection<DB> {
    pub(super) async fn roll_back(&mut self) -> Result<(), sqlx::Error> {
        self.pooled.note_interruption(&self.state);
        let rolled_back = self.pooled.roll_back().await;
        if let Some(branch) = &mut self.branch {
            branch.turns = LocalTurns::default();
        }
        rolled_back
    }

    /// The future is boxed, so that the compiler need not look into it to prove a caller's `Send`.
    pub(super) fn finish(&mut self) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(async move {
            let running = self.writes.commit();
            let result = self.commit_if_open().await;
            running.end_commit(result.as_ref().err());
            result.map_err(sqlx_form::for_application)
        })
    }

    async fn commit_if_open(&mut self) -> Result<(), sqlx::Error> {
        self.roll_back_dropped().await?;
        self.writes.break_if_spoiled(&mut self.state);
        match std::mem::replace(&mut self.state, State::Busy) {
            State::Idle => return Ok(()),
            State::Open => {}
            State::Busy => {
                self.pooled.interrupt();
                return Err(self.refuse_broken(CANCELLED).await);
            }
            // As with sqlx, whose COMMIT such a transaction answers with a rollback.
            State::Broken(_) if self.confirm_abort().await => {
                return self.pooled.roll_back().await;
            }
            State::Broken(reason) => return Err(self.refuse_broken(&reason).await),
        }
        if let Err(error) = self.published.renumber::<DB>(self.pooled.get()).await {
            self.retryable = is_retryable(&error);
            // The connection is closed if this fails, which rolls back as well.
            let _ = self.pooled.roll_back().await;
            return Err(error);
        }
        let result = match self.branch.take() {
            None => self.end_locally().await,
            Some(mut branch) => {
                let finished = self.finish_branch(&mut branch).await;
                if finished.is_ok()
                    && branch.ending == Ending::Recorded
                    && DB::keeps_modes(&mut self.pooled)
                {
                    self.pooled.mark_dirty();
                    // The connection is closed if this fails.
                    let _ = self.pooled.roll_back().await;
                }
                finished.inspect_err(|error| branch.note_failure(&self.pool, error))
            }
        };
        if let Err(error) = &result {
            self.retryable = is_retryable(error);
        } else if self.has_published {
            self.pool.written().notify_one();
        }
        result
    }

    /// The error that has broken an ordinary transaction may have come from another connection.
    async fn confirm_abort(&mut self) -> bool {
        if !self.is_aborted {
            return false;
        }
        let probe = DB::send(self.pooled.get(), "SELECT 1".to_owned()).await;
        probe.is_err_and(|error| DB::aborts(&error) && !DB::is_lost(&error))
    }

    async fn refuse_broken(&mut self, reason: &str) -> sqlx::Error {
        // The connection is closed if this fails, which rolls back as well.
        let _ = self.pooled.roll_back().await;
        Error::Broken {
            reason: reason.to_owned(),
        }
        .into()
    }

    async fn end_locally(&mut self) -> Result<(), sqlx::Error> {
        let commit = DB::commit_text(&mut self.pooled, self.kind);
        self.send_after_deferred(commit).await?;
        self.pooled.clean();
        Ok(())
    }

    async fn finish_branch(&mut self, branch: &mut Branch<DB>) -> Result<(), sqlx::Error> {
        DB::collect(self, branch).await?;
        if let (Some(xid), Ending::Prepared) = (branch.xid, branch.ending) {
            let prepared = DB::prepare(self, xid, branch).await;
            return prepared.inspect(|()| self.writes.note_registered());
        }
        let written = DB::written(self, branch).await?;
        let Written { locks, record } = written.with_messages(branch.publishes);
        match (branch.xid, record) {
            (Some(xid), Some(record)) => {
                self.commit_branch(xid, branch, locks, record).await?;
                branch.turns.keep(&self.pool, xid);
                self.writes.note_registered();
                Ok(())
            }
            // An undo record is written only for a net change. Without one, the row locks of the
            // rows that the transaction relied on must still be checked with the coordinator.
            _ => self.commit_checked(branch, locks).await,
        }
    }

    /// Commits once no global transaction can undo the rows written here, because its undo would
    /// overwrite this transaction's changes.
    async fn commit_checked(
        &mut self,
        branch: &Branch<DB>,
        locks: RowLocks,
    ) -> Result<(), sqlx::Error> {
        let waited = branch.wait_for_written((&self.pool, &mut self.pooled), locks);
        if let Err(error) = waited.await {
            let _ = self.pooled.roll_back().await;
            return Err(error.into());
        }
        self.end_locally().await
    }

    async fn commit_branch(
        &mut self,
        xid: Xid,
        branch: &Branch<DB>,
        locks: RowLocks,
        record: Vec<u8>,
    ) -> Result<(), Error> {
        let (joined, mut outcome) = match branch.register(&self.pool, xid, locks, record).await {
            Ok(registered) => registered,
            Err(refused) => {
                let _ = self.pooled.roll_back().await;
                return Err(refused.into());
            }
        };
        let committed = DB::commit(self, branch, joined, &mut outcome).await;
        outcome.settle(&mut self.pooled, committed).await
    }
}
