//! Runs work that belongs to no global transaction as sqlx would, except that it waits for the rows
//! which a global transaction may still undo. Nothing here is ever undone, so nothing is refused.
//!
//! | The statement | waits for |
//! |---|---|
//! | is a command such as SET | nothing |
//! | searches rows | [those that match](crate::engine::searches), and also as below |
//! | has a plan, as it would in a branch | its rows, if an undo record has one of them |
//! | has no plan, or writes more rows than are worth listing | the undecided writers of its tables |
//! | commits its writes by itself | all undecided writers, before it runs |
//! | is a [migration](crate::engine::migration) | the undecided writers of its tables |
//!
//! The methods that call each other return boxed futures. Otherwise their stack frames would add up to
//! more than a thread has in a debug build.

mod script;
pub(crate) mod text;

use futures_util::{StreamExt as _, future::BoxFuture, stream};
use sqlx::{Either, SqlSafeStr as _};

use self::text::{Text, Verb, commits_first};
use super::{
    AtConnection, State, branch::Branch, keywords::begins_with, lock_check::LockCheck,
    statement::Statement, writes::Writes,
};
use crate::{
    at::{
        access::{Migration, Reach, Syntax},
        statement::Wait,
    },
    context::Kind,
    engine::{
        dialect::{Dialect, Step, Steps},
        pool::{AtPool, connection::PooledConnection},
    },
    error::Error,
    registrar::RowLocks,
};

pub(crate) const LOOKING: &str = "looking for undecided rows";

/// Whether the agent has failed to find a statement's rows, although the database may run it.
pub(crate) fn is_tracking_failure(error: &Error) -> bool {
    matches!(
        error,
        Error::Statement { .. }
            | Error::Table { .. }
            | Error::TooLarge { .. }
            | Error::TableChanged { .. }
            | Error::Row { .. }
            | Error::RowsMoved { .. }
    )
}

/// Like [`is_tracking_failure`], for an error that sqlx's type holds.
pub(crate) fn holds_tracking_failure(error: &sqlx::Error) -> bool {
    Error::from_sqlx(error).is_some_and(is_tracking_failure)
}

pub(crate) fn replay<'c, DB: Dialect>(steps: Vec<Step<DB>>) -> Steps<'c, DB> {
    stream::iter(steps.into_iter().map(Ok)).boxed()
}

fn migration_in<DB: Dialect>(statement: &Statement<DB>) -> Option<Migration> {
    Migration::of(statement.sql.as_str(), DB::SYNTAX)
}

/// The output of a statement that has affected no rows.
fn no_rows<'c, DB: Dialect>() -> Steps<'c, DB> {
    replay::<DB>(vec![Either::Left(DB::QueryResult::default())])
}

impl<DB: Dialect> Branch<DB> {
    /// Waits until no global transaction can undo a row that this local transaction has written.
    pub(super) async fn wait_for_written(
        &self,
        (pool, pooled): (&AtPool<DB>, &mut PooledConnection<DB>),
        locks: RowLocks,
    ) -> Result<(), Error> {
        let (branch, wait) = (self, Wait::Block);
        LockCheck { pool, branch, wait }.all(locks).await?;
        if self.changes.is_incomplete() {
            DB::wait_for_tables(pool, pooled.get(), self).await?;
        }
        Ok(())
    }
}

impl<DB: Dialect> AtConnection<DB> {
    pub(crate) fn is_ordinary(&self) -> bool {
        matches!(self.kind, Kind::Ordinary)
    }

    /// Returns the output of a statement behind which the agent may have sent its own.
    fn counted<'c>(&mut self, steps: Vec<Step<DB>>) -> Steps<'c, DB> {
        self.row_count = match &steps[..] {
            [Either::Left(done)] => Some(DB::rows_changed(done)),
            _ => None,
        };
        replay::<DB>(steps)
    }

    /// Precedes each statement, which may ask for that count.
    pub(super) fn with_row_count(&mut self, mut statement: Statement<DB>) -> Statement<DB> {
        let count = self.row_count.take().map(u64::cast_signed);
        if let Some(sql) = count.and_then(|it| DB::with_row_count(statement.sql.as_str(), it)) {
            statement.sql = sqlx::AssertSqlSafe(sql).into_sql_str();
            return statement.cached(false);
        }
        statement
    }

    /// Runs a statement on a connection that has no open transaction.
    pub(super) fn start_ordinary_alone(
        &mut self,
        statement: Statement<DB>,
    ) -> BoxFuture<'_, Result<Steps<'_, DB>, sqlx::Error>> {
        Box::pin(async move {
            let verb = match Text::of(&statement) {
                Text::Pieces {
                    pieces,
                    is_atomic: false,
                } => return self.run_script(pieces).await.map(replay::<DB>),
                Text::Pieces { .. } => Verb::Rows,
                Text::Whole(Verb::Rows) if self.is_plain_read(&statement).await => {
                    return Box::pin(self.read_alone(statement)).await;
                }
                Text::Whole(verb) => verb,
            };
            let is_manual = DB::has_manual_transactions(&mut self.pooled);
            match verb {
                Verb::Begin(modes) if !is_manual => {
                    (self.autocommits, self.modes) = (false, modes);
                    return Ok(no_rows::<DB>());
                }
                Verb::Rows if !is_manual => match self.run_with_retries(&statement).await {
                    Err(error) if DB::needs_autocommit(&error) => {
                        self.reset().await?;
                        DB::wait_in_advance(self, &statement).await?;
                    }
                    steps => return steps.map(|steps| self.counted(steps)),
                },
                Verb::Rows | Verb::Script => DB::wait_in_advance(self, &statement).await?,
                _ if DB::needs_transaction(&self.pool, &statement) => {
                    return self.run_with_retries(&statement).await.map(replay::<DB>);
                }
                Verb::Definition if let Some(migration) = migration_in(&statement) => {
                    // Only a transaction lets it check again while it has its locks.
                    if migration.reach > Reach::Extends && DB::SYNTAX == Syntax::Postgres {
                        return self.run_with_retries(&statement).await.map(replay::<DB>);
                    }
                    DB::before_migration(self, &migration, true).await?;
                }
                _ => {}
            }
            if verb == Verb::Script && !is_manual {
                self.forget_session();
            }
            DB::before_command(self, &statement, verb).await?;
            Ok(self.pooled.fetch_many(statement))
        })
    }

    /// Whether a statement writes and locks nothing, and so needs no local transaction.
    fn is_plain_read<'c>(&'c mut self, statement: &'c Statement<DB>) -> BoxFuture<'c, bool> {
        Box::pin(async move {
            if let Some(is_read) = DB::is_read_by_text(statement) {
                return is_read;
            }
            if !DB::plans_first(&self.pool) || DB::depends_on_session(statement) {
                return false;
            }
            self.state = State::Busy;
            let plan = self.plan_renewing(statement, true).await;
            self.state = State::Idle;
            plan.is_ok_and(|plan| DB::only_reads(&plan)) && !self.pooled.is_closed()
        })
    }

    /// Runs a statement of an ordinary transaction.
    pub(super) fn start_ordinary(
        &mut self,
        statement: Statement<DB>,
    ) -> BoxFuture<'_, Result<Steps<'_, DB>, sqlx::Error>> {
        Box::pin(async move {
            let verb = match Text::of(&statement) {
                Text::Pieces { pieces, .. } => {
                    return self.run_script(pieces).await.map(replay::<DB>);
                }
                Text::Whole(verb) => verb,
            };
            if let Some(command) = DB::read_savepoint(statement.sql.as_str()) {
                let done = self.run_savepoint(command).await?;
                return Ok(replay::<DB>(vec![Either::Left(done)]));
            }
            match verb {
                Verb::Commit | Verb::Rollback => {
                    self.end_by_statement(verb).await?;
                    Ok(no_rows::<DB>())
                }
                Verb::Begin(modes) if self.state == State::Idle => {
                    self.modes = modes;
                    Ok(no_rows::<DB>())
                }
                _ if commits_first::<DB>(statement.sql.as_str()) => {
                    self.end_by_statement(Verb::Commit).await?;
                    self.start_autocommit(statement).await
                }
                // The database refuses it, with the error that the application knows.
                _ if self.is_aborted => Ok(self.pooled.fetch_many(statement)),
                Verb::Rows => self.start_rows(statement).await,
                _ => self.start_command(statement, verb).await,
            }
        })
    }

    /// Follows COMMIT or ROLLBACK in a statement's text. Later statements commit by themselves.
    async fn end_by_statement(&mut self, verb: Verb) -> Result<(), sqlx::Error> {
        let ended = match verb {
            Verb::Commit => self.commit_keeping_connection().await,
            _ => Ok(()),
        };
        // After a commit that has succeeded, this sends nothing.
        let rolled_back = self.roll_back().await;
        (self.state, self.autocommits) = (State::Idle, true);
        self.writes = Writes::default();
        ended.and(rolled_back)
    }

    fn start_rows(
        &mut self,
        statement: Statement<DB>,
    ) -> BoxFuture<'_, Result<Steps<'_, DB>, sqlx::Error>> {
        Box::pin(async move {
            Box::pin(self.begin_exclusively(&statement)).await?;
            // What the session allows the agent to plan is known only after BEGIN.
            if !DB::plans_first(&self.pool) || DB::COMMITS_IMPLICITLY {
                self.begin_if_idle().await?;
            }
            if !self.own_branch().plans_nothing {
                match self.try_planned(statement.clone()).await {
                    Ok(Some(steps)) => return Ok(self.counted(steps)),
                    Ok(None) => return Ok(self.run_unchanged(statement)),
                    Err(error) if self.can_run_unplanned(&error) => {
                        tracing::debug!(%error, "could not tell an ordinary statement's rows");
                    }
                    Err(error) => return Err(error),
                }
            }
            self.start_unplanned(statement).await
        })
    }

    /// Runs a statement as a branch would. Returns `None` for a read, which has yet to run.
    async fn try_planned(
        &mut self,
        statement: Statement<DB>,
    ) -> Result<Option<Vec<Step<DB>>>, sqlx::Error> {
        let statement = self.normalize(statement).await?;
        let plan = self.prepare(&statement).await?;
        if DB::only_reads(&plan) {
            Ok(None)
        } else {
            self.run_plan(statement, &plan).await.map(Some)
        }
    }

    /// Whether a planned statement has failed only because of its plan, and has changed nothing.
    fn can_run_unplanned(&self, error: &sqlx::Error) -> bool {
        matches!(self.state, State::Idle | State::Open) && holds_tracking_failure(error)
    }

    async fn start_unplanned(
        &mut self,
        statement: Statement<DB>,
    ) -> Result<Steps<'_, DB>, sqlx::Error> {
        self.begin_if_idle().await?;
        self.usable()?;
        let waited = Box::pin(self.begin_search(&statement, false)).await;
        waited.map_err(|error| self.fail_with(error.into()))?;
        self.begin_searching_run();
        if DB::COMMITS_IMPLICITLY && !begins_with(statement.sql.as_str(), &["SELECT"]) {
            self.wait_before_ending().await?;
        }
        match DB::run_unplanned(self, &statement).await {
            Ok(None) => Ok(self.run_unchanged(statement)),
            Ok(Some(steps)) => {
                let reviewed = self.end_search().await;
                reviewed.map_err(|error| self.fail_with(error.into()))?;
                self.state = State::Open;
                Ok(self.counted(steps))
            }
            Err(failed) => Err(self.note_failed(failed)),
        }
    }

    fn start_command(
        &mut self,
        statement: Statement<DB>,
        verb: Verb,
    ) -> BoxFuture<'_, Result<Steps<'_, DB>, sqlx::Error>> {
        Box::pin(async move {
            self.begin_if_idle().await?;
            self.usable()?;
            if let Some(migration) = migration_in(&statement).filter(|_| verb == Verb::Definition) {
                let waited = DB::before_migration(self, &migration, false).await;
                waited.map_err(|error| self.fail_with(error))?;
            }
            let prepared = DB::before_command(self, &statement, verb).await;
            prepared.map_err(|error| self.fail_with(error))?;
            // Other transactions must not find uncommitted definitions in the pool's cache.
            self.own_branch().plans_nothing |= matches!(verb, Verb::Definition | Verb::Script);
            let may_commit = begins_with(statement.sql.as_str(), &["COMMIT", "END", "PREPARE"]);
            if may_commit || DB::COMMITS_IMPLICITLY {
                // Otherwise the rows that only the database has recorded would not count.
                if !DB::COMMITS_IMPLICITLY {
                    self.own_branch().changes.mark_incomplete();
                }
                self.wait_before_ending().await?;
            }
            if verb != Verb::Script {
                self.own_branch().inquiry = None;
                return Ok(self.run_unchanged(statement));
            }
            self.state = State::Open;
            self.start_unplanned(statement).await
        })
    }

    /// Precedes a statement that may commit the earlier writes.
    async fn wait_before_ending(&mut self) -> Result<(), sqlx::Error> {
        let branch = self.branch.as_ref().expect("only called for a branch");
        let locks = RowLocks::from(&branch.changes);
        let waited = branch.wait_for_written((&self.pool, &mut self.pooled), locks);
        waited.await.map_err(|error| self.fail_with(error.into()))
    }
}
