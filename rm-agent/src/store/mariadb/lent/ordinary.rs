//! Waits for undecided rows around a statement that the proxy relays under `local`.
//!
//! 1. Before it, the proxy waits for the branches that overlap it. A rollback costs the client
//!    nothing then.
//! 2. A branch can still commit between that wait and the statement. So the undo records are listed
//!    again afterward, while the statement's transaction holds its locks.
//!
//! The listing after one statement cannot replace the one before the next. The next statement would
//! run without knowing of a branch that has committed in between. It could fail on an undecided key,
//! and it would then wait for the whole table, because its rows can only be found in advance.

use std::{sync::Arc, time::Instant};

use tokio::time::sleep;

use super::{Loan, Work, parameter, with_catalog};
use crate::{
    clock, limits,
    store::{
        mariadb::{
            AtPool, Statement,
            ordinary::{
                Conflicts,
                footprint::{Outline, Target},
                records::Listing,
                rows::{Rows, Timing},
            },
            session,
        },
        transaction::retry::Retry,
    },
};

/// A statement outside any global transaction.
#[derive(Debug)]
pub struct Ordinary<'a> {
    work: Work<'a>,
    is_readable: bool,
    /// Not worked out while nothing is undecided.
    outline: Option<Outline>,
    rows: Rows,
    /// The records that were open before the rows were searched, if they were listed.
    earlier: Option<Listing>,
}

impl<'a> Ordinary<'a> {
    /// `is_readable` says that the text is one statement in normal form, and that the session's
    /// settings have passed their check.
    #[must_use]
    pub fn new(work: Work<'a>, is_readable: bool) -> Self {
        Self {
            work,
            is_readable,
            outline: None,
            rows: Rows::default(),
            earlier: None,
        }
    }

    fn target(&self) -> Option<&Target> {
        self.outline.as_ref()?.target.as_ref()
    }

    async fn read_outline(&mut self, pool: &AtPool) -> Result<&Outline, sqlx::Error> {
        let is_readable = self.is_readable;
        let outline = match self.outline.take() {
            Some(outline) => outline,
            None => {
                with_catalog(pool, self.work.sql, move |planner, sql, connection| {
                    Box::pin(async move { planner.outline(&sql, is_readable, connection).await })
                })
                .await?
            }
        };
        Ok(self.outline.insert(outline))
    }

    /// Whether one of these records has a table that the statement may reach.
    async fn shares_table(
        &mut self,
        pool: &AtPool,
        listing: &Listing,
    ) -> Result<bool, sqlx::Error> {
        if listing.is_empty() {
            return Ok(false);
        }
        let footprint = self.read_outline(pool).await?.footprint(&Rows::default());
        let mut records = listing.values();
        Ok(records.any(|record| record.shares_table(&footprint)))
    }

    async fn conflicts(&mut self, pool: &AtPool) -> Result<Conflicts, sqlx::Error> {
        let (listing, mut conflicts) = (pool.list_open_records().await?, Conflicts::default());
        if listing.is_empty() {
            return Ok(conflicts);
        }
        let any_rows = self.read_outline(pool).await?.footprint(&Rows::default());
        let outline = self.outline.as_ref().expect("it has just been read");
        let all = listing.values().cloned().collect();
        conflicts
            .add(pool, &outline.footprint(&self.rows), all)
            .await?;
        if self.rows.may_grow {
            let earlier = self.earlier.clone().unwrap_or_default();
            let later = listing.iter().filter(|(key, _)| !earlier.contains_key(key));
            let later = later.map(|(_, record)| Arc::clone(record)).collect();
            conflicts.add(pool, &any_rows, later).await?;
        }
        Ok(conflicts)
    }

    /// Waits while the client's transaction keeps its locks. If a branch that is rolling back or
    /// blocked does not end soon, it needs them.
    async fn wait_with_locks(&mut self, pool: &AtPool) -> Result<(), sqlx::Error> {
        let conflicts = self.conflicts(pool).await?;
        let (deadline, mut first_refusal) = (deadline(pool), None);
        loop {
            let Err(error) = conflicts.wait(pool, deadline).await else {
                return Ok(());
            };
            let grace_ends = *first_refusal.get_or_insert_with(clock::now) + limits::UNDO_GRACE;
            if !error.is_retryable() || conflicts.is_certain || clock::now() >= grace_ends {
                return Err(error.into());
            }
            sleep(limits::LOCAL_BACKOFF).await;
        }
    }
}

fn deadline(pool: &AtPool) -> Instant {
    clock::now() + pool.lock_wait().saturating_sub(limits::LOCK_WAIT_MARGIN)
}

impl Loan {
    /// Whether an undecided branch has written a table that the statement may reach.
    ///
    /// # Errors
    /// If the agent's own connection fails.
    pub async fn meets_undecided(&self, ordinary: &mut Ordinary<'_>) -> Result<bool, sqlx::Error> {
        let listing = self.pool.list_open_records().await?;
        ordinary.earlier = Some(Arc::clone(&listing));
        ordinary.shares_table(&self.pool, &listing).await
    }

    /// Like [`meets_undecided`](Self::meets_undecided), but also true if a branch may be about to commit.
    ///
    /// # Errors
    /// If the agent's own connection fails.
    pub async fn may_meet_undecided(
        &self,
        ordinary: &mut Ordinary<'_>,
    ) -> Result<bool, sqlx::Error> {
        Ok(self.meets_undecided(ordinary).await? || self.may_meet_branch(ordinary).await?)
    }

    /// Whether the statement gives its keys and is likely to meet a branch. A first listing would then
    /// only confirm that its rows must be found.
    async fn is_contended_by_key(&self, ordinary: &mut Ordinary<'_>) -> Result<bool, sqlx::Error> {
        let listing = self.pool.open_records().last_listed();
        let is_contended = ordinary.shares_table(&self.pool, &listing).await?
            || self.may_meet_branch(ordinary).await?;
        let has_keys = |target: &Target| target.has_keys(ordinary.work.sql);
        Ok(is_contended && ordinary.target().is_some_and(has_keys))
    }

    /// Whether a branch may have locked a row of the statement's table, and not committed yet.
    async fn may_meet_branch(&self, ordinary: &mut Ordinary<'_>) -> Result<bool, sqlx::Error> {
        let records = self.pool.open_records();
        if !records.is_contended(|_| true) {
            return Ok(false);
        }
        let footprint = ordinary
            .read_outline(&self.pool)
            .await?
            .footprint(&Rows::default());
        Ok(records.is_contended(|table| footprint.covers(table)))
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
        if !self.is_contended_by_key(ordinary).await? && !self.may_meet_undecided(ordinary).await? {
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
                    ordinary.earlier = Some(self.pool.list_open_records().await?);
                }
                waited => return waited,
            }
        }
    }

    /// Narrows the statement down to its rows. Returns whether it has used the session for that.
    async fn find_rows(&mut self, ordinary: &mut Ordinary<'_>) -> Result<bool, sqlx::Error> {
        let Work {
            sql, parameters, ..
        } = ordinary.work;
        let target = ordinary.target();
        let arguments = parameters.map(parameter::arguments).transpose();
        let (Some(target), Ok(arguments), Ok(())) = (target, arguments, self.settings.admit(sql))
        else {
            return Ok(false);
        };
        let statement = Statement::lent(sql, arguments, self.notes());
        let timing = Timing {
            // One wait for the rows' locks, and one for the coordinator.
            delay: 2 * self.pool.lock_wait(),
            commits_at_once: ordinary.work.autocommits && !ordinary.work.is_in_transaction,
        };
        let mut rows = target
            .find_rows(self.pooled.get(), &statement, timing)
            .await?;
        // A key is missing. Without a listing from before the search, every record would count as new.
        if rows.may_grow && ordinary.earlier.is_none() {
            let earlier = self.pool.list_open_records().await?;
            rows = target
                .find_rows(self.pooled.get(), &statement, timing)
                .await?;
            ordinary.earlier = Some(earlier);
        }
        ordinary.rows = rows;
        Ok(true)
    }

    /// Waits for the branches that have committed since [`before_ordinary`](Self::before_ordinary).
    /// It sends nothing to the client's session.
    ///
    /// # Errors
    /// If one of them may need the statement's rows. The caller must roll back.
    pub async fn after_ordinary(&self, ordinary: &mut Ordinary<'_>) -> Result<(), sqlx::Error> {
        ordinary.wait_with_locks(&self.pool).await
    }
}
