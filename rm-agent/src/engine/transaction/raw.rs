//! Exposes sqlx's own connection to code that cannot take Accede's types.

use futures_util::future::BoxFuture;
use sqlx::{Acquire, Connection as _, Transaction};

use super::{
    AtConnection, AtTransaction, State, nesting, ordinary::holds_tracking_failure,
    savepoint::AtSavepoint,
};
use crate::{context::Kind, engine::dialect::Dialect, error::Error};

/// The refusal on a database that has no capture.
pub(crate) fn unrecorded() -> Error {
    Error::Statement {
        part: "`impl Acquire` and `raw()` use sqlx's own connection, whose statements cannot be \
                   undone on this database"
            .to_owned(),
        advice: "make the function take `&mut AtConnection` or `impl Executor` instead of \
                     `impl Acquire` or sqlx's connection"
            .to_owned(),
    }
}

impl<DB: Dialect> AtConnection<DB> {
    /// Returns sqlx's own connection, for functions that take `&mut PgConnection`.
    ///
    /// The agent does not see the statements on it. In a branch, this therefore needs PostgreSQL with
    /// the capture installed, which records their changes. Work without an XID needs nothing. Never
    /// send `COMMIT` on it. A transaction
    /// that you begin on it is a savepoint.
    ///
    /// # Errors
    /// [`Error::Statement`] if the changes could not be undone.
    pub async fn raw(&mut self) -> Result<&mut DB::Connection, sqlx::Error> {
        // Boxed, because it would otherwise make up most of its caller's future.
        Box::pin(self.prepare_raw()).await
    }

    async fn prepare_raw(&mut self) -> Result<&mut DB::Connection, sqlx::Error> {
        if self.autocommits {
            return Err(self.refuse_raw().into());
        }
        self.roll_back_dropped().await?;
        if self.branch.is_none() {
            self.write_deferred().await?;
            self.begin_non_branch().await?;
        } else {
            self.writes.begin_work()?;
            if self.usable()? == State::Idle {
                self.begin_branch().await?;
            }
            match DB::record_everything(self).await {
                // Without a record of its rows, the commit waits for their tables.
                Err(error) if self.is_ordinary() && holds_tracking_failure(&error) => {
                    self.state = State::Open;
                    self.own_branch().changes.mark_incomplete();
                }
                Err(error) if Error::from_sqlx(&error).is_none() => {
                    return Err(self.fail_with(error));
                }
                // Success and a refusal by the agent both leave the transaction usable.
                recorded => {
                    self.state = State::Open;
                    recorded?;
                }
            }
        }
        nesting::enter::<DB>(self.pooled.get()).await?;
        Ok(self.pooled.get())
    }

    /// The error for a connection without a transaction.
    fn refuse_raw(&self) -> Error {
        const REASON: &str = "`impl Acquire`, `raw()` and COPY use sqlx's own connection, which would \
                              commit behind the agent's back";
        const ADVICE: &str = "begin a transaction, and pass `&mut *tx`";
        if matches!(self.pool.kind(), Kind::Ordinary) {
            let message = format!("{REASON}; {ADVICE}, or run a migration on `pool.plain()`");
            return Error::Configuration(message);
        }
        let (part, advice) = (REASON.to_owned(), ADVICE.to_owned());
        Error::Statement { part, advice }
    }
}

macro_rules! acquire {
    ($($type:ty),*) => {$(
        /// Gives sqlx's own connection, as [`AtConnection::raw`] does.
        impl<'c, DB: Dialect> Acquire<'c> for $type {
            type Database = DB;
            type Connection = &'c mut DB::Connection;

            fn acquire(self) -> BoxFuture<'c, Result<Self::Connection, sqlx::Error>> {
                Box::pin(self.raw())
            }

            fn begin(self) -> BoxFuture<'c, Result<Transaction<'c, DB>, sqlx::Error>> {
                Box::pin(async move { self.raw().await?.begin().await })
            }
        }
    )*};
}

acquire!(
    &'c mut AtConnection<DB>,
    &'c mut AtTransaction<DB>,
    &'c mut AtSavepoint<'_, DB>,
    &'c mut super::AtPoolConnection<DB>
);
