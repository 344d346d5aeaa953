//! A connection without a transaction, on which each statement commits by itself.

use futures_util::{TryStreamExt as _, future::BoxFuture};

use super::{
    AtConnection, AtTransaction, State,
    branch::Branch,
    modes::Modes,
    ordinary::replay,
    retry::Retry,
    savepoint::{AtSavepoint, Savepoints},
    statement::Statement,
    writes::Writes,
};
use crate::engine::{
    dialect::{Dialect, Step, Steps},
    tables::messages::published::Published,
    xa::Ending,
};

/// A connection of an [`AtPool`](super::AtPool), like sqlx's `PoolConnection`. Pass it to sqlx as
/// `&mut *connection`.
///
/// Each statement commits by itself. Inside a global transaction it is its own branch, and its rows
/// are read before the first one is returned. Outside one, that holds only for writes and locking
/// reads.
#[derive(Debug)]
pub struct AtPoolConnection<DB: Dialect>(Box<AtConnection<DB>>);

deref_to_connection!(AtPoolConnection: 0, AtConnection, Dialect);

impl<DB: Dialect> AtPoolConnection<DB> {
    pub(crate) fn of(AtTransaction(mut connection): AtTransaction<DB>) -> Self {
        connection.autocommits = true;
        Self(connection)
    }

    /// Begins a transaction on this connection, as [`AtPool::begin`](super::AtPool::begin) would.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub async fn begin(&mut self) -> Result<AtSavepoint<'_, DB>, sqlx::Error> {
        self.0.begin().await
    }

    /// Closes the connection instead of returning it to the pool, which ends its session.
    ///
    /// # Errors
    /// Never. The signature is that of sqlx's method.
    pub async fn close(mut self) -> Result<(), sqlx::Error> {
        self.0.pooled.close().await;
        Ok(())
    }
}

/// A guard that switches the connection's autocommit back on when it is dropped, even if the
/// statement was canceled.
pub(crate) struct OneTransaction<'c, DB: Dialect>(pub(crate) &'c mut AtConnection<DB>);

impl<DB: Dialect> Drop for OneTransaction<'_, DB> {
    fn drop(&mut self) {
        (self.0.autocommits, self.0.writes) = (true, Writes::default());
    }
}

impl<DB: Dialect> AtConnection<DB> {
    /// Prepares for the next local transaction, which belongs to the task's current global one.
    /// Rolls back anything that the previous one left open.
    pub(crate) async fn reset(&mut self) -> Result<(), sqlx::Error> {
        let kind = self.pool.kind();
        let connection_cache =
            |kind| DB::connection_cache(&self.pool, kind).map(std::sync::Arc::as_ptr);
        let needs_other_cache = connection_cache(kind) != connection_cache(self.kind);
        if self.state != State::Idle {
            self.roll_back().await?;
        }
        if needs_other_cache || self.pooled.is_closed() {
            drop(self.pooled.take());
            self.pooled = Box::pin(self.pool.acquire_for(kind)).await?;
        }
        (self.kind, self.state) = (kind, State::Idle);
        (self.modes, self.is_aborted) = (Modes::default(), false);
        self.branch = Branch::new(kind, &self.pool, Ending::Recorded);
        self.savepoints = Savepoints::new(DB::SAVEPOINTS_REPLACE);
        self.writes = Writes::of_transaction(kind);
        self.deferred.clear();
        self.published = Published::default();
        self.resume().await
    }

    /// Turns autocommit off for one transaction.
    pub(crate) async fn one_transaction(&mut self) -> Result<OneTransaction<'_, DB>, sqlx::Error> {
        self.reset().await?;
        self.autocommits = false;
        Ok(OneTransaction(self))
    }

    /// Commits the local transaction and keeps the connection for further statements.
    pub(crate) async fn commit_keeping_connection(&mut self) -> Result<(), sqlx::Error> {
        let committed = self.finish().await;
        // A refused commit has rolled back, and must not cost the application its session.
        if committed.is_ok() || self.is_ordinary() && self.pooled.is_clean() {
            self.state = State::Idle;
        }
        committed
    }

    /// Runs a statement in autocommit mode. Boxed, because it is recursive and would enlarge the
    /// futures of all transactions.
    pub(super) fn start_autocommit(
        &mut self,
        statement: Statement<DB>,
    ) -> BoxFuture<'_, Result<Steps<'_, DB>, sqlx::Error>> {
        Box::pin(async move {
            self.reset().await?;
            if self.is_ordinary() {
                return self.start_ordinary_alone(statement).await;
            }
            self.run_with_retries(&statement).await.map(replay::<DB>)
        })
    }

    /// Runs a statement in its own transaction, and retries after transient refusals.
    pub(super) fn run_with_retries<'c>(
        &'c mut self,
        statement: &'c Statement<DB>,
    ) -> BoxFuture<'c, Result<Vec<Step<DB>>, sqlx::Error>> {
        Box::pin(async move {
            let is_locking = self.branch.is_some();
            let mut retry = Retry::new(self.kind.lock_wait_limit(self.pool.lock_wait()));
            loop {
                match self.run_in_own_transaction(statement.clone()).await {
                    Err(error) if is_locking && retry.may_retry(&error) => {
                        retry.pause(Some(&error)).await;
                    }
                    steps => return steps,
                }
            }
        })
    }

    async fn run_in_own_transaction(
        &mut self,
        statement: Statement<DB>,
    ) -> Result<Vec<Step<DB>>, sqlx::Error> {
        let one = self.one_transaction().await?;
        let steps = async { one.0.start(statement).await?.try_collect().await }.await;
        match steps {
            Ok(steps) => one.0.commit_keeping_connection().await.map(|()| steps),
            Err(error) => {
                // Release the locks now rather than at the next statement. `reset` tries again if
                // this fails.
                let _ = one.0.roll_back().await;
                Err(error)
            }
        }
    }

    /// Discards the remembered session state, because the application may change the session or
    /// even leave a transaction open.
    pub(super) fn forget_session(&mut self) {
        *self.pooled.session() = DB::Session::default();
        self.pooled.mark_dirty();
    }
}
