//! Waits for undecided rows around an ordinary statement that runs unchanged.
//!
//! 1. Before it, the agent waits for the branches that overlap it. A rollback costs the client
//!    nothing then.
//! 2. A branch can still commit between that wait and the statement. So the undo records are listed
//!    again afterward, while the statement's transaction holds its locks.
//!
//! The listing after one statement cannot replace the one before the next. The next statement would
//! run without knowing of a branch that has committed in between. It could fail on an undecided key,
//! and it would then wait for the whole table, because its rows can only be found in advance.

use std::{sync::Arc, time::Instant};

use sqlx::MySqlConnection;
use tokio::time::sleep;

use super::{
    Conflicts,
    footprint::{Outline, Target},
    records::Listing,
    rows::{Rows, Timing},
};
use crate::{
    clock, limits,
    mariadb::{
        AtPool, Statement,
        proxied::{Work, with_catalog},
    },
};

/// A statement outside any global transaction.
#[derive(Debug)]
pub struct Ordinary<'a> {
    pub(in crate::mariadb) work: Work<'a>,
    pub(in crate::mariadb) is_readable: bool,
    /// Not worked out while nothing is undecided.
    outline: Option<Outline>,
    rows: Rows,
    /// The records that were open before the rows were searched, if they were listed.
    pub(in crate::mariadb) earlier: Option<Listing>,
    /// The records whose rows the statement [skips](Self::skip_undecided).
    pub(super) skipped: Listing,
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
            skipped: Listing::default(),
        }
    }

    /// For a statement whose outline is known already.
    pub(super) fn with_outline(work: Work<'a>, outline: Outline) -> Self {
        Self {
            outline: Some(outline),
            ..Self::new(work, true)
        }
    }

    pub(in crate::mariadb) fn target(&self) -> Option<&Target> {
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

    /// At least those of the open records that have a table which the statement may reach.
    pub(in crate::mariadb) async fn list_open_records(
        &mut self,
        pool: &AtPool,
    ) -> Result<Listing, sqlx::Error> {
        if pool.is_crowded() {
            let footprint = self.read_outline(pool).await?.footprint(&Rows::default());
            if let Some(tables) = footprint.tables() {
                return pool.list_open_records_of(&tables).await;
            }
        }
        pool.list_open_records().await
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

    pub(in crate::mariadb) async fn conflicts(
        &mut self,
        pool: &AtPool,
    ) -> Result<Conflicts, sqlx::Error> {
        if pool.is_crowded()
            && let Some(locks) = (self.outline.as_ref()).and_then(|it| it.row_locks(&self.rows))
            && pool.is_free_in_crowd(&locks).await
        {
            return Ok(Conflicts::default());
        }
        let (listing, mut conflicts) = (self.list_open_records(pool).await?, Conflicts::default());
        if listing.is_empty() {
            return Ok(conflicts);
        }
        let any_rows = self.read_outline(pool).await?.footprint(&Rows::default());
        let outline = self.outline.as_ref().expect("it has just been read");
        let met = listing
            .iter()
            .filter(|(id, _)| !self.skipped.contains_key(id));
        let all = met.map(|(_, record)| Arc::clone(record)).collect();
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
    pub(in crate::mariadb) async fn wait_with_locks(
        &mut self,
        pool: &AtPool,
    ) -> Result<(), sqlx::Error> {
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

    /// Whether an undecided branch has written a table that the statement may reach.
    pub(in crate::mariadb) async fn meets_undecided(
        &mut self,
        pool: &AtPool,
    ) -> Result<bool, sqlx::Error> {
        let listing = self.list_open_records(pool).await?;
        self.earlier = Some(Arc::clone(&listing));
        self.shares_table(pool, &listing).await
    }

    /// Like [`meets_undecided`](Self::meets_undecided), but also true if a branch may be about to commit.
    pub(in crate::mariadb) async fn may_meet_undecided(
        &mut self,
        pool: &AtPool,
    ) -> Result<bool, sqlx::Error> {
        Ok(self.meets_undecided(pool).await? || self.may_meet_branch(pool).await?)
    }

    /// Whether the statement's rows must be found and awaited before it runs.
    pub(in crate::mariadb) async fn is_contended(
        &mut self,
        pool: &AtPool,
    ) -> Result<bool, sqlx::Error> {
        Ok(self.is_contended_by_key(pool).await? || self.may_meet_undecided(pool).await?)
    }

    /// Whether the statement gives its keys and is likely to meet a branch. A first listing would then
    /// only confirm that its rows must be found.
    async fn is_contended_by_key(&mut self, pool: &AtPool) -> Result<bool, sqlx::Error> {
        let listing = pool.open_records().last_listed();
        let is_contended = pool.is_crowded() && self.read_outline(pool).await?.target.is_some()
            || self.shares_table(pool, &listing).await?
            || self.may_meet_branch(pool).await?;
        let has_keys = |target: &Target| target.has_keys(self.work.sql);
        Ok(is_contended && self.target().is_some_and(has_keys))
    }

    /// Whether a branch may have locked a row of the statement's table, and not committed yet.
    async fn may_meet_branch(&mut self, pool: &AtPool) -> Result<bool, sqlx::Error> {
        let records = pool.open_records();
        if !records.is_contended(|_| true) {
            return Ok(false);
        }
        let footprint = self.read_outline(pool).await?.footprint(&Rows::default());
        Ok(records.is_contended(|table| footprint.covers(table)))
    }

    /// Narrows the statement down to its rows, if it has a target.
    pub(in crate::mariadb) async fn find_rows(
        &mut self,
        (pool, connection): (&AtPool, &mut MySqlConnection),
        statement: &Statement,
    ) -> Result<(), sqlx::Error> {
        let Some(target) = self.target() else {
            return Ok(());
        };
        let timing = Timing {
            // One wait for the rows' locks, and one for the coordinator.
            delay: 2 * pool.lock_wait(),
            commits_at_once: self.work.autocommits && !self.work.is_in_transaction,
        };
        let mut rows = target.find_rows(connection, statement, timing).await?;
        // A key is missing. Without a listing from before the search, every record would count as new.
        if rows.may_grow && self.earlier.is_none() {
            let earlier = self.list_open_records(pool).await?;
            let target = self.target().expect("it has just been used");
            rows = target.find_rows(connection, statement, timing).await?;
            self.earlier = Some(earlier);
        }
        self.rows = rows;
        Ok(())
    }
}

pub(in crate::mariadb) fn deadline(pool: &AtPool) -> Instant {
    clock::now() + pool.lock_wait().saturating_sub(limits::LOCK_WAIT_MARGIN)
}
