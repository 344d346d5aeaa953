//! Plans and runs the statements of a local transaction.

use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream::BoxStream};
use sqlx::Either;

use super::{AtConnection, State, ordinary::replay, statement::Statement};
use crate::at::access::Syntax;
use crate::{
    engine::dialect::{Dialect, Failed, Step, Steps},
    error::{Error, is_retryable},
};

impl<DB: Dialect> AtConnection<DB> {
    /// Runs one statement. If the future is dropped midway, the transaction can only be rolled
    /// back.
    pub(crate) async fn start(
        &mut self,
        statement: Statement<DB>,
    ) -> Result<Steps<'_, DB>, sqlx::Error> {
        let statement = self.with_row_count(statement);
        if self.autocommits {
            return self.start_autocommit(statement).await;
        }
        self.published.note_statement(statement.sql.as_str());
        self.roll_back_dropped().await?;
        if self.branch.is_none() {
            return self.start_non_branch(statement).await;
        }
        if self.is_ordinary() {
            return self.start_ordinary(statement).await;
        }
        let statement = self.normalize(statement).await?;
        if let Some(command) = DB::read_savepoint(statement.sql.as_str()) {
            let done = self.run_savepoint(command).await?;
            return Ok(replay::<DB>(vec![Either::Left(done)]));
        }
        if let Some(pieces) = statement.split(DB::split) {
            return self.run_pieces(pieces).await.map(replay::<DB>);
        }
        Box::pin(self.begin_exclusively(&statement)).await?;
        self.begin_if_needed_to_plan().await?;
        let plan = self.prepare(&statement).await?;
        if DB::only_reads(&plan) {
            return Ok(self.run_unchanged(statement));
        }
        self.run_plan(statement, &plan).await.map(replay::<DB>)
    }

    /// Plans a statement, waits for its turns, and begins the local transaction if necessary.
    pub(super) async fn prepare(
        &mut self,
        statement: &Statement<DB>,
    ) -> Result<Arc<DB::Plan>, sqlx::Error> {
        let was = self.usable()?;
        let plan = self.plan(statement, &was).await?;
        if !DB::only_reads(&plan) {
            let begun = self.writes.begin_work();
            begun.inspect_err(|_| self.state = was.clone())?;
        }
        let names = self.take_turns(statement, &plan).await;
        let names = names.map_err(|refused| self.fail_with(Error::from(refused).into()))?;
        let may_repeat = DB::only_reads(&plan) && self.sees_latest_rows();
        let is_guarded = Box::pin(self.begin_search(statement, may_repeat)).await;
        let is_guarded = is_guarded.map_err(|error| self.fail_with(error.into()))?;
        // A guarded search sees no undecided value, or else notes that itself.
        let names = names.filter(|_| !is_guarded);
        DB::note_statement(self, statement, &plan);
        if was == State::Idle {
            self.begin_branch().await?;
        }
        if self.own_branch().basis.reads {
            let taken = DB::take_snapshot(self).await;
            taken.map_err(|error| self.fail_with(error))?;
        }
        if let Some((names, branch)) = names.zip(self.branch.as_mut()) {
            (self.pool.first_reads()).note_source(branch.xid, &mut branch.basis, names);
        }
        Ok(plan)
    }

    /// Runs a statement that writes or locks, after [`prepare`](Self::prepare).
    pub(super) async fn run_plan(
        &mut self,
        statement: Statement<DB>,
        plan: &DB::Plan,
    ) -> Result<Vec<Step<DB>>, sqlx::Error> {
        let sql = statement.sql.clone();
        self.begin_searching_run();
        match DB::run(self, statement, plan).await {
            Ok(steps) => {
                let reviewed = self.end_search().await;
                reviewed.map_err(|error| self.fail_with(error.into()))?;
                self.state = State::Open;
                let mut results = steps.iter().filter_map(|step| step.as_ref().left());
                if DB::SYNTAX == Syntax::Postgres && results.all(|it| DB::rows_changed(it) == 0) {
                    self.own_branch().turns.note_no_rows();
                }
                Ok(steps)
            }
            Err(failed) => {
                let error = self.note_failed(failed);
                self.writes.note_failed_plan(sql.as_str(), &error);
                Err(error)
            }
        }
    }

    /// Records what a statement's failure means for the transaction, and returns the caller's error.
    pub(super) fn note_failed(&mut self, Failed { error, alone }: Failed) -> sqlx::Error {
        DB::learn(&self.pool, &error);
        if !(alone || self.is_ordinary() && DB::continues_after(&error)) {
            return self.fail_with(error);
        }
        self.state = State::Open;
        self.retryable = false;
        DB::explain(error)
    }

    /// Runs a statement outside a branch, without analyzing it.
    async fn start_non_branch(
        &mut self,
        statement: Statement<DB>,
    ) -> Result<Steps<'_, DB>, sqlx::Error> {
        self.write_deferred().await?;
        self.begin_non_branch().await?;
        let unmarked = self.only_reads().then(|| statement.sql.clone());
        let Self {
            pool,
            pooled,
            retryable,
            ..
        } = self;
        let steps = pooled.fetch_many(statement).map_err(move |error| {
            *retryable = is_retryable(&error);
            match &unmarked {
                Some(sql) => pool.explain_refused_write(error, sql.as_str(), false),
                None => error,
            }
        });
        Ok(steps.boxed())
    }

    /// Runs the statements of a multi-statement text. None of them runs if one is refused.
    async fn run_pieces(
        &mut self,
        pieces: Vec<Statement<DB>>,
    ) -> Result<Vec<Step<DB>>, sqlx::Error> {
        self.begin_if_needed_to_plan().await?;
        if matches!(self.state, State::Idle | State::Open) {
            let statements = pieces
                .iter()
                .filter(|piece| DB::read_savepoint(piece.sql.as_str()).is_none());
            for piece in statements {
                let was = self.usable()?;
                let plan = self.plan(piece, &was).await?;
                self.state = was;
                // Later statements cannot be planned yet, because their names may resolve to other
                // tables.
                if DB::changes_names(&plan) {
                    break;
                }
            }
        }
        self.run_each(pieces).await
    }

    pub(super) fn run_each(
        &mut self,
        pieces: Vec<Statement<DB>>,
    ) -> BoxFuture<'_, Result<Vec<Step<DB>>, sqlx::Error>> {
        Box::pin(async move {
            let mut steps = Vec::new();
            for piece in pieces {
                let started: BoxStream<'_, _> = Box::pin(self.start(piece)).await?;
                steps.extend(started.try_collect::<Vec<Step<DB>>>().await?);
            }
            Ok(steps)
        })
    }

    /// Plans a statement of a branch. If the statement is refused, restores the transaction's
    /// previous state, `was`.
    async fn plan(
        &mut self,
        statement: &Statement<DB>,
        was: &State,
    ) -> Result<Arc<DB::Plan>, sqlx::Error> {
        let watch = self.watch();
        let planning = self.plan_renewing(statement, *was == State::Idle);
        match watch.over(planning).await {
            Ok(plan) => Ok(plan),
            Err(error) => match Error::from_sqlx(&error) {
                // The database answers the statement itself, with the error that the application knows.
                None if self.is_ordinary() && self.survives(was, &error) => {
                    self.state = was.clone();
                    let (part, advice) = (error.to_string(), String::new());
                    Err(Error::Statement { part, advice }.into())
                }
                None | Some(Error::Database { .. }) => Err(self.fail_with(error)),
                // The statement was refused before it ran, so the transaction can continue.
                Some(_) => {
                    self.state = was.clone();
                    Err(error)
                }
            },
        }
    }

    /// Whether a transaction in this state can go on after an error of the database.
    fn survives(&self, state: &State, error: &sqlx::Error) -> bool {
        let is_answer = error.as_database_error().is_some() && !DB::is_lost(error);
        *state == State::Idle && is_answer || self.goes_on_after(error)
    }

    /// Whether the open transaction can go on after a statement that has failed with this error.
    pub(super) fn goes_on_after(&self, error: &sqlx::Error) -> bool {
        DB::is_statement_level_error(error) || self.is_ordinary() && DB::continues_after(error)
    }

    /// Plans a statement. The connection may have died while in the pool, and is replaced if no
    /// work has been done on it yet (`idle`).
    pub(super) async fn plan_renewing(
        &mut self,
        statement: &Statement<DB>,
        idle: bool,
    ) -> Result<Arc<DB::Plan>, sqlx::Error> {
        let mut renewals = if idle {
            self.pool.sqlx_pool().size()
        } else {
            0
        };
        loop {
            match DB::plan(self, statement).await {
                Err(error) if renewals > 0 && DB::is_lost(&error) => {
                    renewals -= 1;
                    self.pooled.renew(self.pool.sqlx_pool()).await?;
                }
                result => return result,
            }
        }
    }
}
