//! Finds the rows that a statement names by key but did not find, and waits until no undo can
//! change that result: see [`missed`].

use std::sync::Arc;

use sqlx::MySqlConnection;

use super::{
    AtConnection, Statement, Step,
    codes::{self, error_number},
    failure::{is_caused_by_values, is_statement_level_error},
    images,
    locking::{LockingPlan, lock_columns},
    plan::{Plan, WritePlan},
    run::{self, Progress},
};
use crate::{
    at::{
        image::RowImage,
        lock_key::{LockKeys, named_keys},
        mysql::analysis::parsable,
        named::{
            RowSelection,
            mysql::{NamedImages, named_images},
        },
        statement::Wait,
        table::Table,
    },
    clock,
    engine::{
        dialect::Failed,
        transaction::missed::{self, ConstraintFailure, NamedRows},
    },
};

pub(super) type Misses = missed::Misses<Arc<NamedImages>>;

fn constraint_failure(error: &sqlx::Error) -> Option<ConstraintFailure> {
    match error_number(error) {
        Some(codes::DUP_ENTRY) => Some(ConstraintFailure::Unique),
        Some(
            codes::NO_REFERENCED_ROW
            | codes::ROW_IS_REFERENCED
            | codes::ROW_IS_REFERENCED_2
            | codes::NO_REFERENCED_ROW_2,
        ) => Some(ConstraintFailure::ForeignKey),
        _ => None,
    }
}

impl AtConnection {
    /// Runs a planned statement to completion.
    pub(super) async fn run_planned(
        &mut self,
        statement: Statement,
        plan: &Plan,
    ) -> Result<Vec<Step>, Failed> {
        let done = match plan {
            Plan::Read => statement.run(self.pooled.get(), true, |_| Ok(())).await,
            Plan::Locking(plan) => loop {
                let began = clock::now();
                let done = self.run_locking(&statement, plan).await;
                let (table, error) = (&plan.tables[0].name, done.as_ref().err());
                if !self.waiter().stays_in_queue(table, began, error).await {
                    break done;
                }
            },
            Plan::Write(plan) => return self.write_without_cascades(statement, plan).await,
            Plan::WriteReferenced(plan, cascade) => {
                return self.write_referenced(statement, plan, cascade).await;
            }
        };
        done.map_err(|error| Failed {
            alone: is_statement_level_error(&error),
            error,
        })
    }

    /// Runs a write without recording the rows that foreign keys change with ON UPDATE actions.
    pub(super) async fn write_without_cascades(
        &mut self,
        statement: Statement,
        plan: &WritePlan,
    ) -> Result<Vec<Step>, Failed> {
        loop {
            let (mut progress, began) = (Progress::default(), clock::now());
            let done = self.run_write(&statement, plan, &mut progress).await;
            let (table, error) = (&plan.table().name, done.as_ref().err());
            let has_failed_halfway = progress.wrote && error.is_some();
            if has_failed_halfway || !self.waiter().stays_in_queue(table, began, error).await {
                return done.map_err(|error| Failed {
                    alone: !progress.wrote && is_statement_level_error(&error),
                    error,
                });
            }
        }
    }

    /// Runs a SELECT … FOR UPDATE.
    async fn run_locking(
        &mut self,
        statement: &Statement,
        plan: &LockingPlan,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let mut found = plan.misses[0].begin();
        let steps = self.lock(statement, plan, &mut found).await?;
        if plan.wait == Wait::Skip && steps.iter().filter(|it| it.is_right()).count() < found.rows {
            let filters = self.pool.skip_filters(statement.sql.as_str(), self.xid());
            if let Some(filters) = Box::pin(filters).await? {
                let statement = statement.clone().filtered(Some(filters));
                return self.lock(&statement, plan, &mut found).await;
            }
        }
        let mut keys = LockKeys::default();
        // A column in the WHERE clause may belong to any joined table that has a column of that
        // name.
        for (table, misses) in plan.tables.iter().zip(&plan.misses) {
            let make = |which| named(plan.search(statement), which, table, &[]);
            if let Some(query) = misses.query(found.rows, plan.wait, make) {
                let named = self.named_locks(statement, &query, table).await?;
                keys.merge(found.missed(named));
            }
        }
        keys.shared.clear();
        let settled = self.settle(&keys, plan.wait).await?;
        if settled && found.rows == 0 {
            self.lock(statement, plan, &mut found).await
        } else {
            Ok(steps)
        }
    }

    async fn lock(
        &mut self,
        statement: &Statement,
        plan: &LockingPlan,
        found: &mut NamedRows,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let watch = self.watch();
        let branch = self.branch.as_mut().expect("only called for a branch");
        branch.own.locks_rows = true;
        let connection = self.pooled.get();
        plan.run(statement, (connection, &watch), &self.pool, branch, found)
            .await
    }

    /// Runs a write, then waits for the row locks of the rows that it named but did not find, or
    /// that it conflicted with.
    async fn run_write(
        &mut self,
        statement: &Statement,
        plan: &WritePlan,
        progress: &mut Progress,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let (misses, table, visible) = plan.misses();
        progress.found = misses.begin();
        let steps = match self.write(statement, plan, progress).await {
            Ok(steps) => steps,
            Err(error) => {
                if let (Some(constraint_failure), false) =
                    (constraint_failure(&error), progress.wrote)
                {
                    let mut keys = LockKeys::default();
                    for &reason in constraint_failure.reasons() {
                        if let Some(query) = named(statement.sql.as_str(), reason, table, visible) {
                            let named = self.named_locks(statement, &query, table).await?;
                            keys.merge(constraint_failure.locks(reason, named));
                        }
                    }
                    self.settle(&keys, Wait::Block).await?;
                }
                return Err(error);
            }
        };
        let make = |which| named(statement.sql.as_str(), which, table, visible);
        let Some(query) = misses.query(progress.found.rows, Wait::Block, make) else {
            return Ok(steps);
        };
        let named = self.named_locks(statement, &query, table).await?;
        let mut keys = progress.found.missed(named);
        // Only an INSERT also waits for the shared locks on referenced rows, because IGNORE skips
        // rows whose parent is missing.
        if matches!(plan, WritePlan::Change(_)) {
            keys.shared.clear();
        }
        let settled = self.settle(&keys, Wait::Block).await?;
        match plan {
            WritePlan::Change(_) if settled && progress.found.rows == 0 => {
                self.write(statement, plan, progress).await
            }
            // An INSERT is not repeated: the database has locked its conflicting rows, so they
            // still exist.
            _ => Ok(steps),
        }
    }

    async fn write(
        &mut self,
        statement: &Statement,
        plan: &WritePlan,
        progress: &mut Progress,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let watch = self.watch();
        let branch = self.branch.as_mut().expect("only called for a branch");
        let writing = run::write(
            &self.pool,
            self.pooled.get(),
            statement,
            plan,
            branch,
            progress,
        );
        // Unboxed, it would take a quarter of a thread's stack in a debug build.
        watch.over(Box::pin(writing)).await
    }

    /// The row locks of each row that a statement names by its key values, whether or not the row
    /// exists.
    async fn named_locks(
        &mut self,
        statement: &Statement,
        query: &NamedImages,
        table: &Table,
    ) -> Result<Vec<LockKeys>, sqlx::Error> {
        let watch = self.watch();
        watch
            .over(read_named(self.pooled.get(), statement, query, table))
            .await
    }
}

/// Runs the query for the rows that a statement names. Returns no rows if that is impossible.
pub(super) async fn read_named(
    connection: &mut MySqlConnection,
    statement: &Statement,
    query: &NamedImages,
    table: &Table,
) -> Result<Vec<LockKeys>, sqlx::Error> {
    let mut named = Vec::new();
    let arguments = statement.arguments();
    if sqlx::Arguments::len(&arguments) != query.parameters {
        return Ok(named);
    }
    let naming = statement.with_text(query.sql.clone(), arguments);
    let run = naming.run(connection, false, |row| {
        let mut keys = LockKeys::default();
        let mut add = |columns: &[usize], first: usize| {
            let mut values = vec![None; table.columns.len()];
            for (index, &position) in columns.iter().enumerate() {
                values[position] = images::value(row, first + index)?;
            }
            keys.merge(named_keys(table, &RowImage { values }));
            Ok::<_, sqlx::Error>(())
        };
        add(&query.shown, 0)?;
        add(&query.found, query.shown.len())?;
        named.push(keys);
        Ok(())
    });
    match run.await {
        Ok(_) => Ok(named),
        // The statement's values do not fit the columns, so they name no row.
        Err(error) if is_caused_by_values(&error) => {
            tracing::debug!(%error, query = query.sql, "cannot determine the rows that a statement names");
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

fn named(
    sql: &str,
    which: RowSelection,
    table: &Table,
    visible: &[String],
) -> Option<Arc<NamedImages>> {
    named_images(
        &parsable(sql),
        which,
        (table, visible),
        &lock_columns(table),
    )
    .map(Arc::new)
}

impl WritePlan {
    /// The plan's detector for rows that the statement names but does not find, its table, and the
    /// columns that an INSERT without a column list assigns.
    fn misses(&self) -> (&Misses, &Table, &[String]) {
        match self {
            Self::Change(plan) => (&plan.misses, &plan.table, &[]),
            Self::Insert(plan) => (&plan.misses, &plan.table, &plan.visible),
        }
    }
}
