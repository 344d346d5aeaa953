//! Makes the library's statements [wait for the undecided rows that they search](crate::engine::searches).

use std::sync::Arc;

use futures_util::TryStreamExt as _;

use super::{AtConnection, State, branch::Branch, fail_with, statement::Statement};
use crate::{
    at::access::Syntax,
    context::Kind,
    engine::{
        dialect::{Dialect, Step, Steps},
        pool::{AtPool, connection::PooledConnection},
        reads::Basis,
        searches::{Inquiry, Plan, Reader, Searcher, Text, Values, Verdict, View},
    },
    error::{Error, is_retryable},
    limits,
};

impl<DB: Dialect> Statement<DB> {
    pub(crate) fn search_text(&self) -> Text<'_> {
        Text {
            sql: Some(self.sql.as_str()),
            is_prepared: self.has_arguments(),
            role: None,
            follows_cascades: DB::SYNTAX != Syntax::MySql,
        }
    }

    pub(crate) fn values(&self) -> Values<DB> {
        Values::Bound(self.has_arguments().then(|| self.arguments()))
    }
}

impl<DB: Dialect> AtPool<DB> {
    /// The current task as a searcher, unless its statements do not wait.
    pub(crate) fn searcher(&self, kind: Kind) -> Option<Searcher> {
        let wait_limit = kind.lock_wait_limit(self.lock_wait());
        let waits = !matches!(kind, Kind::Plain | Kind::ReadOnly) && self.guards_searches();
        waits.then(|| Searcher {
            kind,
            wait_limit: wait_limit.saturating_sub(limits::LOCK_WAIT_MARGIN),
            reader: Reader::of_task(),
        })
    }

    async fn inquire(
        &self,
        statement: &Statement<DB>,
        searcher: Searcher,
    ) -> (Arc<Plan>, Option<Inquiry<DB>>) {
        let plan = self.search_plan(statement.search_text()).await;
        let values = || statement.values();
        let inquiry = Inquiry::new((self, &plan), values, searcher);
        (plan, inquiry)
    }

    /// Runs a query that needs no local transaction.
    pub(crate) fn fetch_searching(&self, statement: Statement<DB>, kind: Kind) -> Steps<'_, DB> {
        let Some(searcher) = self.searcher(kind) else {
            return self.fetch_direct(statement);
        };
        Box::pin(sqlx_core::try_stream! {
            let (_, mut inquiry) = self.inquire(&statement, searcher).await;
            let basis = &mut Basis::default();
            if let Some(inquiry) = &mut inquiry {
                inquiry.wait_in_advance(&basis.view, true).await?;
            }
            let mut connection = self.acquire_direct().await?;
            let review = inquiry.map(|inquiry| Review { inquiry, basis, keeps_snapshot: false });
            let mut steps = reviewed(&mut *connection, DB::fetch_many, statement, review);
            while let Some(step) = steps.try_next().await? {
                r#yield!(step);
            }
            Ok(())
        })
    }
}

/// A query whose result must stand before the application gets any of it.
struct Review<'r, DB: Dialect> {
    inquiry: Inquiry<DB>,
    basis: &'r mut Basis,
    keeps_snapshot: bool,
}

impl<DB: Dialect> Review<'_, DB> {
    /// Reads the first item of a run's output, and returns it unless the query must run again. The server
    /// has taken its snapshot by then, so the rest can be streamed.
    async fn first_step(
        &mut self,
        steps: &mut Steps<'_, DB>,
    ) -> Result<Option<Option<Step<DB>>>, sqlx::Error> {
        self.inquiry.begin_run();
        let first = steps.try_next().await?;
        let verdict = self
            .inquiry
            .review(&mut self.basis.view, self.keeps_snapshot, true)
            .await;
        if !matches!(verdict, Ok(Verdict::Decided | Verdict::Undecided)) {
            while steps.try_next().await?.is_some() {}
        }
        match verdict? {
            Verdict::Repeat => return Ok(None),
            Verdict::Undecided => self.inquiry.note_undecided(self.basis),
            Verdict::Decided => {}
        }
        Ok(Some(first))
    }
}

/// Runs a statement until its result stands, and streams that.
fn reviewed<'c, DB: Dialect, C: Send>(
    connection: &'c mut C,
    fetch: fn(&mut C, Statement<DB>) -> Steps<'_, DB>,
    statement: Statement<DB>,
    review: Option<Review<'c, DB>>,
) -> Steps<'c, DB> {
    let Some(mut review) = review else {
        return fetch(connection, statement);
    };
    Box::pin(sqlx_core::try_stream! {
        loop {
            let mut steps = fetch(connection, statement.clone());
            let Some(mut next) = review.first_step(&mut steps).await? else {
                continue;
            };
            while let Some(step) = next {
                r#yield!(step);
                next = steps.try_next().await?;
            }
            return Ok(());
        }
    })
}

impl<DB: Dialect> Branch<DB> {
    fn searcher(&self) -> Searcher {
        Searcher {
            kind: self.kind,
            wait_limit: self.wait_limit(),
            reader: self.reader.unwrap_or_else(Reader::of_task),
        }
    }
}

impl<DB: Dialect> AtConnection<DB> {
    /// Precedes a statement. If that would lock the whole database, this does so at a time when no undecided row
    /// matches it, because nothing can be undone afterward.
    pub(super) async fn begin_exclusively(
        &mut self,
        statement: &Statement<DB>,
    ) -> Result<(), sqlx::Error> {
        if DB::STATEMENTS_WAIT || self.state != State::Idle || !self.pool.guards_searches() {
            return Ok(());
        }
        let searcher = self.own_branch().searcher();
        let (_, Some(mut inquiry)) = self.pool.inquire(statement, searcher).await else {
            return Ok(());
        };
        let settled = inquiry.before_write(&View::default()).await;
        settled.map_err(|error| self.fail_with(error.into()))?;
        loop {
            self.begin_if_idle().await?;
            let obstacles = inquiry.obstacles(&self.own_branch().basis.view).await;
            let Some(obstacles) = obstacles.map_err(|error| self.fail_with(error.into()))? else {
                return Ok(());
            };
            self.state = State::Busy;
            self.pooled.roll_back().await?;
            self.state = State::Idle;
            let have_ended = inquiry.outlast(obstacles).await;
            if !have_ended.map_err(|error| self.fail_with(error.into()))? {
                return Ok(());
            }
        }
    }

    /// Precedes a statement, and leaves its inquiry with the branch. Returns whether it has one.
    /// `may_repeat` says that it is a query which sees the latest rows.
    pub(super) async fn begin_search(
        &mut self,
        statement: &Statement<DB>,
        may_repeat: bool,
    ) -> Result<bool, Error> {
        let (pool, Some(branch)) = (&self.pool, &mut self.branch) else {
            return Ok(false);
        };
        branch.inquiry = None;
        if !pool.guards_searches() {
            return Ok(false);
        }
        let (plan, mut inquiry) = pool.inquire(statement, branch.searcher()).await;
        if let Some(inquiry) = &mut inquiry {
            inquiry
                .wait_in_advance(&branch.basis.view, may_repeat)
                .await?;
        }
        branch.basis.view.note(&plan, DB::SYNTAX);
        branch.inquiry = inquiry.map(Box::new);
        Ok(!plan.tables.is_empty())
    }

    /// Whether a query of the open transaction would see the latest rows. That is known only after BEGIN.
    pub(super) fn sees_latest_rows(&self) -> bool {
        self.branch
            .as_ref()
            .is_some_and(|branch| branch.begun.is_some())
            && !DB::keeps_snapshot(self)
    }

    /// Immediately precedes a statement that writes or locks, or has no plan.
    pub(super) fn begin_searching_run(&mut self) {
        if let Some(inquiry) = &mut self.own_branch().inquiry {
            inquiry.begin_run();
        }
    }

    /// Follows such a statement.
    pub(super) async fn end_search(&mut self) -> Result<(), Error> {
        let keeps_snapshot = DB::keeps_snapshot(self);
        let branch = self.own_branch();
        if let Some(mut inquiry) = branch.inquiry.take()
            && inquiry
                .review(&mut branch.basis.view, keeps_snapshot, false)
                .await?
                == Verdict::Undecided
        {
            inquiry.note_undecided(&mut branch.basis);
        }
        Ok(())
    }

    /// Runs an ordinary query on a connection that has no open transaction.
    pub(super) async fn read_alone(
        &mut self,
        statement: Statement<DB>,
    ) -> Result<Steps<'_, DB>, sqlx::Error> {
        self.begin_search(&statement, true).await?;
        let Self { pooled, branch, .. } = self;
        let review = branch.as_mut().and_then(|branch| {
            let (inquiry, basis) = (*branch.inquiry.take()?, &mut branch.basis);
            Some(Review {
                inquiry,
                basis,
                keeps_snapshot: false,
            })
        });
        Ok(reviewed(
            pooled,
            PooledConnection::fetch_many,
            statement,
            review,
        ))
    }

    /// Sends a statement of an open transaction as it is, and streams its rows.
    pub(super) fn run_unchanged(&mut self, statement: Statement<DB>) -> Steps<'_, DB> {
        let (watch, is_ordinary) = (self.watch(), self.is_ordinary());
        let keeps_snapshot = DB::keeps_snapshot(self);
        self.state = State::Open;
        let Self {
            pooled,
            state,
            branch,
            retryable,
            is_aborted,
            ..
        } = self;
        let review = branch.as_mut().and_then(|branch| {
            let (inquiry, basis) = (*branch.inquiry.take()?, &mut branch.basis);
            Some(Review {
                inquiry,
                basis,
                keeps_snapshot,
            })
        });
        let steps = reviewed(pooled, PooledConnection::fetch_many, statement, review);
        let steps: Steps<'_, DB> = if is_ordinary {
            steps
        } else {
            Box::pin(watch.watch_steps(steps))
        };
        Box::pin(steps.map_err(move |error| {
            if Error::from_sqlx(&error).is_some() {
                return fail_with::<DB>(state, retryable, error);
            }
            if is_ordinary {
                *retryable = is_retryable(&error);
            }
            // After an error that rolled back more than the statement, a COMMIT may silently roll back.
            if !(DB::is_statement_level_error(&error) || is_ordinary && DB::continues_after(&error))
            {
                *state = State::Broken(accede_connect::explain(&error));
                *is_aborted = is_ordinary && DB::aborts(&error);
            }
            error
        }))
    }
}
