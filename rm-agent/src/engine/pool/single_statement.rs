//! Runs a statement that is executed directly on the pool.

use futures_util::TryStreamExt as _;
use sqlx::Either;

use super::AtPool;
use crate::{
    context::Kind,
    engine::{
        dialect::{Dialect, Step, Steps},
        transaction::{
            ordinary::{replay, text::Text},
            retry::Retry,
            statement::Statement,
            writes::Writes,
        },
        xa::Ending,
    },
};

impl<DB: Dialect> AtPool<DB> {
    /// The writes of a statement outside an explicit transaction.
    pub(crate) fn next_writes(&self) -> Writes {
        Writes::of_single_statement(self.kind())
    }

    /// Runs a statement outside an explicit transaction.
    pub(crate) async fn start(
        &self,
        statement: Statement<DB>,
    ) -> Result<Steps<'_, DB>, sqlx::Error> {
        let kind = self.kind();
        if matches!(kind, Kind::Ordinary) && !Text::is_simple(&statement) {
            return Ok(self.start_on_connection(statement));
        }
        let statement = match DB::run_direct(self, statement, kind).await? {
            Either::Left(steps) => return Ok(steps),
            Either::Right(statement) => statement,
        };
        let steps = match kind {
            Kind::ReadOnly => {
                let sql = statement.sql.clone();
                let run = self.run_in_own_transaction(statement, kind).await;
                run.map_err(|error| self.explain_refused_write(error, sql.as_str(), true))?
            }
            _ => self.run_with_retries(&statement, kind).await?,
        };
        Ok(replay::<DB>(steps))
    }

    /// Runs an ordinary statement as an acquired connection would.
    fn start_on_connection(&self, statement: Statement<DB>) -> Steps<'_, DB> {
        Box::pin(sqlx_core::try_stream! {
            let mut connection = self.acquire().await?;
            let mut steps = connection.start(statement).await?;
            while let Some(step) = steps.try_next().await? {
                r#yield!(step);
            }
            Ok(())
        })
    }

    /// Runs a statement that needs no local transaction.
    pub(crate) fn fetch_direct(&self, statement: Statement<DB>) -> Steps<'_, DB> {
        Box::pin(sqlx_core::try_stream! {
            let mut connection = self.acquire_direct().await?;
            let mut steps = DB::fetch_many(&mut connection, statement);
            while let Some(step) = steps.try_next().await? {
                r#yield!(step);
            }
            Ok(())
        })
    }

    /// Runs the statement in its own transaction, and retries after transient refusals.
    async fn run_with_retries(
        &self,
        statement: &Statement<DB>,
        kind: Kind,
    ) -> Result<Vec<Step<DB>>, sqlx::Error> {
        let mut retry = Retry::new(kind.lock_wait_limit(self.lock_wait()));
        loop {
            match self.run_in_own_transaction(statement.clone(), kind).await {
                Err(error) if retry.may_retry(&error) => retry.pause(Some(&error)).await,
                result => return result,
            }
        }
    }

    async fn run_in_own_transaction(
        &self,
        statement: Statement<DB>,
        kind: Kind,
    ) -> Result<Vec<Step<DB>>, sqlx::Error> {
        let mut transaction = self.begin_as(kind, Ending::Recorded).await?;
        let result = match transaction.0.start(statement).await {
            Ok(steps) => steps.try_collect().await,
            Err(error) => Err(error),
        };
        match result {
            Ok(steps) => transaction.commit().await.map(|()| steps),
            Err(error) => {
                // The connection is closed if this fails, which rolls back as well.
                let _ = transaction.rollback().await;
                Err(error)
            }
        }
    }
}
