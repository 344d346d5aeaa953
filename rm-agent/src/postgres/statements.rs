//! Runs statements that write or lock rows, and reruns a statement if an undo may have restored a
//! row that it did not find.

use sqlx::{AssertSqlSafe, Row as _, postgres::PgQueryResult};

use super::{
    AtConnection, AtPool, Statement, Step,
    cascade::delete,
    catalog::stamp_sql,
    duplicate::Duplicate,
    images::images,
    locking::LockingStatement,
    missed::{Attempt, constraint_failure},
    plan::{INSTALL_CAPTURE, Plan, WritePlan},
};
use crate::{
    at::{named::RowSelection, statement::Wait},
    engine::transaction::{
        missed::NamedRows,
        ordinary::{holds_tracking_failure, is_tracking_failure},
        watch::Watch,
    },
    error::Error,
};

/// Counts the rows that the session has written recently; NULL if `track_counts` is off.
const WRITTEN_ROWS: &str = "
SELECT CASE WHEN pg_catalog.current_setting('track_counts')::boolean THEN
  sum(pg_catalog.pg_stat_get_xact_tuples_inserted(oid)
      + pg_catalog.pg_stat_get_xact_tuples_updated(oid)
      + pg_catalog.pg_stat_get_xact_tuples_deleted(oid))::int8 END
FROM pg_catalog.pg_class WHERE relkind = 'r' AND relpersistence <> 't'";

/// The number of rows that the database has reported for a statement.
fn row_count(steps: &[Step]) -> u64 {
    let results = steps.iter().filter_map(|step| step.as_ref().left());
    results.map(PgQueryResult::rows_affected).sum()
}

impl AtConnection {
    /// Runs a statement according to its plan, and collects all of its results.
    pub(super) async fn run_planned(
        &mut self,
        statement: Statement,
        plan: &Plan,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let watch = self.watch();
        match plan {
            Plan::Read | Plan::Command => {
                let run = self
                    .limited(statement)
                    .run(self.pooled.get(), true, |_| Ok(()));
                watch.over(run).await
            }
            Plan::Unparsed(searches) => {
                let run = self.limited(statement.clone());
                let steps = watch
                    .over(run.run(self.pooled.get(), true, |_| Ok(())))
                    .await?;
                let settled = self.settle_searches(&statement, searches, row_count(&steps));
                let settled = Box::pin(settled).await;
                self.or_wait_for_tables(settled).await?;
                Ok(steps)
            }
            Plan::Setting(sets) => self.run_setting(statement, *sets).await,
            Plan::Locking { .. } => self.run_locking(&watch, statement, plan).await,
            Plan::Write(plan) => match &plan.referenced {
                // An ordinary write that changes a referenced value waits for its tables instead.
                Some(cascade) if self.own_branch().own.capture.is_none() && !self.is_ordinary() => {
                    let written = self.write_referenced(statement, plan, cascade).await;
                    let steps = written.map_err(|failed| failed.error)?;
                    self.check_stamps(plan).await.map(|()| steps)
                }
                _ => self.run_write(&watch, statement, plan).await,
            },
            Plan::Captured(plan) => {
                self.start_capture().await?;
                let attempt = Attempt::begin(true);
                let ran = Box::pin(self.run_planned(statement, plan)).await;
                if let Some(duplicate) = ran.as_ref().err().and_then(Duplicate::of)
                    && !self.own_branch().own.excludes_readers
                {
                    Box::pin(self.settle_duplicate(duplicate, attempt)).await?;
                }
                ran
            }
            Plan::Counted(plan, _) if self.is_ordinary() => {
                self.own_branch().changes.mark_incomplete();
                Box::pin(self.run_planned(statement, plan)).await
            }
            Plan::Counted(plan, function) => {
                Box::pin(self.run_counted(statement, plan, function)).await
            }
        }
    }

    /// Leaves the limit on the number of rows only to a branch's statement.
    fn limited(&self, statement: Statement) -> Statement {
        if self.is_ordinary() {
            statement.unlimited()
        } else {
            statement
        }
    }

    /// Whether a statement stands although the agent could not look up the rows that it has missed.
    fn tolerates(&mut self, error: &Error) -> bool {
        (self.is_ordinary() || self.own_branch().own.excludes_readers) && is_tracking_failure(error)
    }

    /// Waits for a statement's tables if its missed rows are unknown.
    async fn or_wait_for_tables<T: Default>(
        &mut self,
        result: Result<T, Error>,
    ) -> Result<T, Error> {
        match result {
            Err(error) if self.tolerates(&error) => {
                self.wait_for_changed_table().await.map(|()| T::default())
            }
            result => result,
        }
    }

    /// Runs a statement, and fails if the database counts more written rows than it reports.
    async fn run_counted(
        &mut self,
        statement: Statement,
        plan: &Plan,
        function: &str,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let before: Option<i64> = self.fetch_row(WRITTEN_ROWS.to_owned()).await?.try_get(0)?;
        let steps = self.run_planned(statement, plan).await?;
        let after: Option<i64> = self.fetch_row(WRITTEN_ROWS.to_owned()).await?.try_get(0)?;
        let reported = row_count(&steps);
        let expected = match plan {
            // A row that moves to another partition is deleted and inserted.
            Plan::Write(plan) if plan.table.storage.len() > 1 && !plan.keeps_key => 2 * reported,
            Plan::Write(_) => reported,
            _ => 0,
        };
        let part = match before.zip(after) {
            Some((before, after)) if after.abs_diff(before) <= expected => return Ok(steps),
            Some(_) => format!("the function {function} wrote rows, although it is not VOLATILE"),
            None => format!("the function {function} may write, and track_counts is off"),
        };
        let advice = INSTALL_CAPTURE.to_owned();
        Err(Error::Statement { part, advice }.into())
    }

    async fn run_locking(
        &mut self,
        watch: &Watch<AtPool>,
        statement: Statement,
        plan: &Plan,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let Plan::Locking {
            sql,
            tables,
            imaged,
            wait,
            misses,
            ..
        } = plan
        else {
            return Ok(Vec::new());
        };
        let read = async |this: &mut Self, found: &mut NamedRows| {
            let read = LockingStatement {
                statement: this.limited(statement.clone().with_images(sql)),
                tables: imaged,
                wait: *wait,
            };
            read.run(this, watch, found).await
        };
        let mut found = misses.begin();
        let attempt = Attempt::begin(true);
        let steps = read(self, &mut found).await?;
        let missed = (&statement, misses, &*tables[0]);
        let settled = self.settle_missed(missed, &found, *wait, attempt).await;
        if self.or_wait_for_tables(settled).await? {
            read(self, &mut found).await
        } else {
            Ok(steps)
        }
    }

    pub(super) async fn run_write(
        &mut self,
        watch: &Watch<AtPool>,
        statement: Statement,
        plan: &WritePlan,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let mut attempt = Attempt::begin(true);
        loop {
            let (steps, found) = match self.write(watch, statement.clone(), plan).await {
                Ok(written) => written,
                Err(error) => return Err(self.confirm(error, &statement, plan, attempt).await),
            };
            // A search runs twice after every miss, and its rows have been settled in between.
            if !attempt.is_first && plan.misses.which() == RowSelection::Searched {
                return Ok(steps);
            }
            let missed = (&statement, &plan.misses, &*plan.table);
            let settled = self
                .settle_missed(missed, &found, Wait::Block, attempt)
                .await;
            if !self.or_wait_for_tables(settled).await? {
                return Ok(steps);
            }
            attempt = Attempt::begin(false);
        }
    }

    /// Returns a write's error once the rows that caused it are decided, and otherwise the conflict.
    async fn confirm(
        &mut self,
        error: sqlx::Error,
        statement: &Statement,
        plan: &WritePlan,
        attempt: Attempt,
    ) -> sqlx::Error {
        let Some(failure) = constraint_failure(&error) else {
            return error;
        };
        let settled = self.settle_constraint_failure(statement, &plan.table, failure, attempt);
        match settled.await {
            Err(conflict) if !self.tolerates(&conflict) => conflict.into(),
            _ => error,
        }
    }

    /// Runs a write once. Returns its results, and which rows it wrote.
    async fn write(
        &mut self,
        watch: &Watch<AtPool>,
        statement: Statement,
        plan: &WritePlan,
    ) -> Result<(Vec<Step>, NamedRows), sqlx::Error> {
        let statement = self.limited(statement);
        let branch = self.branch.as_mut().expect("only called for a branch");
        let (records, is_ordinary) = (branch.own.capture.is_none(), branch.is_ordinary());
        branch.own.hides_writes |= records && plan.hides_writes;
        let changes = &mut branch.changes;
        if let (true, Some(deletion)) = (records, &plan.deletion) {
            let delete = delete(
                self.pooled.get(),
                statement.clone(),
                (plan, deletion),
                changes,
            );
            match watch.over(Box::pin(delete)).await {
                // These failures come before the DELETE, which then runs in one step.
                Err(error) if is_ordinary && holds_tracking_failure(&error) => {
                    changes.mark_incomplete();
                }
                Err(error) => return Err(error),
                Ok(deleted) => return self.check_stamps(plan).await.map(|()| deleted),
            }
        }
        let imaging = match &plan.for_keys {
            Some(for_keys) if is_ordinary || !records => for_keys,
            _ => &plan.imaging,
        };
        let statement = statement.with_images(&imaging.sql);
        let (mut found, mut is_outdated) = (plan.misses.begin(), false);
        let run = statement.run(self.pooled.get(), plan.returns, |row| {
            let (before, after) = match images(row, plan, &imaging.table) {
                Err(error) if is_ordinary && holds_tracking_failure(&error) => {
                    is_outdated = true;
                    found.add(&plan.table, None);
                    return Ok(());
                }
                images => images?,
            };
            found.add(&plan.table, before.as_ref().or(after.as_ref()));
            if records {
                changes
                    .record(&plan.table, before, after, plan.adds_only)
                    .map_err(Error::from)?;
            }
            Ok(())
        });
        let steps = watch.over(run).await?;
        changes.end_statement().map_err(Error::from)?;
        if is_outdated {
            changes.mark_incomplete();
            self.pool.planner().forget();
        }
        self.check_stamps(plan).await?;
        Ok((steps, found))
    }

    /// Fails if a recent migration may have made a write change the values that it has not read.
    async fn check_stamps(&mut self, plan: &WritePlan) -> Result<(), sqlx::Error> {
        let unread = self.own_branch().changes.take_unread();
        if self.is_ordinary() {
            return Ok(());
        }
        for (table, planned) in plan.stamps.iter().filter(|it| unread.contains(&it.0.oid)) {
            let query = sqlx::query_scalar(AssertSqlSafe(stamp_sql(table)));
            let stamp: Option<i64> = query.fetch_one(self.pooled.get()).await?;
            if stamp != Some(*planned) {
                let table = table.display_name();
                return Err(Error::TableChanged { table }.into());
            }
        }
        Ok(())
    }
}
