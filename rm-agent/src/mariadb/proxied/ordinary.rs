//! Lets the proxy wait [around a statement](Ordinary) that it relays under `local`.

use super::{Loan, Ordinary, Work, parameter};
use crate::{
    at::access::Migration,
    engine::transaction::retry::Retry,
    mariadb::{Statement, ordinary::statement::deadline, session},
};

impl Loan {
    /// Whether an undecided branch has written a table that the statement may reach.
    ///
    /// # Errors
    /// If the agent's own connection fails.
    pub async fn meets_undecided(&self, ordinary: &mut Ordinary<'_>) -> Result<bool, sqlx::Error> {
        ordinary.meets_undecided(&self.pool).await
    }

    /// Like [`meets_undecided`](Self::meets_undecided), but also true if a branch may be about to commit.
    ///
    /// # Errors
    /// If the agent's own connection fails.
    pub async fn may_meet_undecided(
        &self,
        ordinary: &mut Ordinary<'_>,
    ) -> Result<bool, sqlx::Error> {
        ordinary.may_meet_undecided(&self.pool).await
    }

    /// The text to run instead of a query with SKIP LOCKED, so that it passes over undecided rows.
    ///
    /// # Errors
    /// If the agent's own connection fails.
    pub async fn skipping_undecided(
        &self,
        ordinary: &mut Ordinary<'_>,
    ) -> Result<Option<String>, sqlx::Error> {
        let filters = ordinary.skip_undecided(&self.pool).await?;
        Ok(filters.map(|filters| filters.apply(ordinary.work.sql)))
    }

    /// Waits for the undecided rows that the statement may touch. If it is a write that commits by
    /// itself, the proxy must have started a transaction for it.
    ///
    /// # Errors
    /// If the wait fails. After a retryable error, the caller must roll back.
    pub async fn before_ordinary(
        &mut self,
        ordinary: &mut Ordinary<'_>,
    ) -> Result<(), sqlx::Error> {
        self.relaying = None;
        if ordinary.is_readable {
            Box::pin(self.before_search(ordinary.work, false)).await?;
        }
        self.wait_for_footprint(ordinary).await?;
        self.begin_search();
        Ok(())
    }

    async fn wait_for_footprint(&mut self, ordinary: &mut Ordinary<'_>) -> Result<(), sqlx::Error> {
        if !ordinary.is_contended(&self.pool).await? {
            return Ok(());
        }
        if ordinary.work.is_in_transaction || !ordinary.work.autocommits {
            self.find_rows(ordinary).await?;
            return ordinary.wait_with_locks(&self.pool).await;
        }
        let mut retry = Retry::new(self.pool.lock_wait());
        loop {
            let may_hold_locks = self.find_rows(ordinary).await?;
            let conflicts = ordinary.conflicts(&self.pool).await?;
            let waited = conflicts.wait(&self.pool, deadline(&self.pool)).await;
            match waited.map_err(sqlx::Error::from) {
                Err(error) if retry.may_retry(&error) => {
                    if may_hold_locks {
                        let release = "ROLLBACK AND CHAIN NO RELEASE".to_owned();
                        session::send(self.pooled.get(), release).await?;
                    }
                    retry.pause(Some(&error)).await;
                    ordinary.earlier = Some(ordinary.list_open_records(&self.pool).await?);
                }
                waited => return waited,
            }
        }
    }

    /// Waits for the undecided writers of a migration's tables. `has_locks` says that the session has
    /// locked tables, or has an open transaction.
    ///
    /// # Errors
    /// If the wait fails.
    pub async fn before_migration(
        &self,
        migration: &Migration,
        has_locks: bool,
    ) -> Result<(), sqlx::Error> {
        self.pool.before_migration(migration, has_locks).await
    }

    /// Narrows the statement down to its rows. Returns whether it has used the session for that.
    async fn find_rows(&mut self, ordinary: &mut Ordinary<'_>) -> Result<bool, sqlx::Error> {
        let Work {
            sql, parameters, ..
        } = ordinary.work;
        let target = ordinary.target();
        let arguments = parameters.map(parameter::arguments).transpose();
        let (Some(_), Ok(arguments), Ok(())) = (target, arguments, self.settings.admit(sql)) else {
            return Ok(false);
        };
        let statement = Statement::lent(sql, arguments, self.notes());
        let session = (&self.pool, self.pooled.get());
        ordinary.find_rows(session, &statement).await?;
        Ok(true)
    }

    /// Waits for the branches that have committed since [`before_ordinary`](Self::before_ordinary).
    /// It sends nothing to the client's session.
    ///
    /// # Errors
    /// If one of them may need the statement's rows. The caller must roll back.
    pub async fn after_ordinary(&mut self, ordinary: &mut Ordinary<'_>) -> Result<(), sqlx::Error> {
        ordinary.wait_with_locks(&self.pool).await?;
        self.review_search(false).await.map(drop)
    }
}
