//! Implements sqlx's `Executor` for transactions and pools, so that user code stays
//! `sqlx::query("…").bind(…).execute(&mut tx)`.

use std::sync::Arc;

use futures_util::{
    StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use sqlx::{
    Arguments as _, Database, Either, Execute, SqlSafeStr as _, SqlStr, error::BoxDynError,
};
use sqlx_core::describe::Describe;

use super::{
    AtConnection, AtTransaction,
    answer::{Answer, AnswerNotes},
    keywords,
    savepoint::AtSavepoint,
    writes::Writes,
};
use crate::engine::{
    dialect::{Concurrent, Dialect, Driver, Step, Steps},
    pool::{AtPool, connection::PooledConnection},
    tables::{fence::FencedTransaction, own_tables::OwnTables},
    xa::transaction::{XaConnection, XaTransaction},
};
use crate::{at::skip_locked::Filters, error::Error, limits};

/// The SQL and arguments extracted from the application's query.
#[derive(Debug)]
pub(crate) struct Statement<DB: Database> {
    pub(crate) sql: SqlStr,
    arguments: Option<DB::Arguments>,
    persistent: bool,
    /// Present if the statement is, or is derived from, that of a proxy's client.
    pub(crate) notes: Option<Arc<AnswerNotes>>,
    /// Applied to the text when it is sent, so that `sql` stays the key of the statement's plan.
    filters: Option<Arc<Filters>>,
    /// It may return more rows than a branch can have.
    is_unlimited: bool,
}

impl<DB: Database<Arguments: Clone>> Clone for Statement<DB> {
    fn clone(&self) -> Self {
        Self {
            sql: self.sql.clone(),
            arguments: self.arguments.clone(),
            persistent: self.persistent,
            notes: self.notes.clone(),
            filters: self.filters.clone(),
            is_unlimited: self.is_unlimited,
        }
    }
}

impl<DB: Driver> Statement<DB> {
    /// Runs the statement to completion. Each row is passed to `inspect` as it arrives, so that an
    /// oversized result is detected before it fills memory. Rows are returned only if `keep` is
    /// set, which marks the response as the user's answer.
    pub(crate) async fn run(
        self,
        connection: &mut DB::Connection,
        keep: bool,
        mut inspect: impl FnMut(&DB::Row) -> Result<(), sqlx::Error>,
    ) -> Result<Vec<Step<DB>>, sqlx::Error> {
        let mut steps = Vec::new();
        let (mut count, is_unlimited) = (0, self.is_unlimited);
        if let Some(notes) = &self.notes {
            notes.mark_next(keep);
        }
        let mut rows = DB::fetch_many(connection, self);
        while let Some(step) = rows.try_next().await? {
            if let Either::Right(row) = &step {
                count += 1;
                if count > limits::MAX_ROWS_PER_BRANCH && !is_unlimited {
                    return Err(Error::TooLarge {
                        what: format!("the statement's number of rows (more than {})", count - 1),
                        limit: limits::MAX_ROWS_PER_BRANCH,
                    }
                    .into());
                }
                inspect(row)?;
            }
            if keep || step.is_left() {
                steps.push(step);
            }
        }
        Ok(steps)
    }
}

impl<DB: Database> Statement<DB> {
    pub(crate) fn take<'q>(mut query: impl Execute<'q, DB>) -> Result<Self, sqlx::Error> {
        let arguments = query.take_arguments().map_err(sqlx::Error::Encode)?;
        let persistent = query.persistent();
        Ok(Self {
            sql: query.sql(),
            arguments,
            persistent,
            notes: None,
            filters: None,
            is_unlimited: false,
        })
    }

    /// Creates the statement of a proxy's client.
    pub(crate) fn lent(
        sql: &str,
        arguments: Option<DB::Arguments>,
        notes: Arc<AnswerNotes>,
    ) -> Self {
        Self {
            sql: sqlx::AssertSqlSafe(Arc::<str>::from(sql)).into_sql_str(),
            arguments,
            persistent: true,
            notes: Some(notes),
            filters: None,
            is_unlimited: false,
        }
    }

    /// Tells the proxy, if this is its client's statement, how to correct the answer.
    pub(crate) fn note(&self, correct: impl FnOnce(&mut Answer)) {
        if let Some(notes) = &self.notes {
            correct(&mut notes.answer.lock());
        }
    }

    /// Creates one of the agent's own statements.
    pub(crate) fn own(sql: String, arguments: DB::Arguments) -> Self {
        Self {
            sql: sqlx::AssertSqlSafe(sql).into_sql_str(),
            arguments: Some(arguments),
            persistent: true,
            notes: None,
            filters: None,
            is_unlimited: false,
        }
    }

    /// Creates one of the agent's own statements that is sent as text.
    pub(crate) fn text(sql: String) -> Self {
        Self {
            arguments: None,
            ..Self::own(sql, DB::Arguments::default())
        }
    }

    /// Sets whether the driver caches the prepared statement.
    pub(crate) fn cached(self, persistent: bool) -> Self {
        Self { persistent, ..self }
    }

    /// Makes the statement, and those derived from it, [skip undecided rows](crate::engine::skip_locked).
    pub(crate) fn filtered(self, filters: Option<Filters>) -> Self {
        let filters = filters.map(Arc::new);
        Self { filters, ..self }
    }

    /// Lifts the limit on the number of rows, for ordinary work.
    pub(crate) fn unlimited(self) -> Self {
        let is_unlimited = true;
        Self {
            is_unlimited,
            ..self
        }
    }

    /// Whether the statement has an argument list, so that the driver prepares and runs it in two
    /// round trips.
    pub(crate) fn has_arguments(&self) -> bool {
        self.arguments.is_some()
    }

    /// Splits a multi-statement text with the dialect's `split` function. Text with parameters is
    /// not split, because the database accepts only a single statement then.
    pub(crate) fn split(&self, split: fn(&str) -> Option<Vec<&str>>) -> Option<Vec<Self>> {
        if self.arguments.is_some() {
            return None;
        }
        let texts = split(self.sql.as_str())?;
        let piece = |text: &str| Self {
            sql: sqlx::AssertSqlSafe(text.to_owned()).into_sql_str(),
            arguments: None,
            persistent: self.persistent,
            notes: self.notes.clone(),
            filters: self.filters.clone(),
            is_unlimited: self.is_unlimited,
        };
        Some(texts.into_iter().map(piece).collect())
    }

    /// Replaces the SQL, and forces the protocol that returns binary values.
    pub(crate) fn with_images(self, sql: &Arc<str>) -> Self {
        Self {
            sql: sqlx::AssertSqlSafe(Arc::clone(sql)).into_sql_str(),
            arguments: Some(self.arguments.unwrap_or_default()),
            ..self
        }
    }

    /// Creates a statement with different SQL and arguments, which the driver caches only if it
    /// caches this one. A text statement stays text unless it gets arguments.
    pub(crate) fn with_text(&self, sql: String, arguments: DB::Arguments) -> Self {
        Self {
            sql: sqlx::AssertSqlSafe(sql).into_sql_str(),
            arguments: (self.has_arguments() || arguments.len() > 0).then_some(arguments),
            persistent: self.persistent,
            notes: self.notes.clone(),
            filters: self.filters.clone(),
            is_unlimited: self.is_unlimited,
        }
    }
}

impl<DB: Database<Arguments: Clone>> Statement<DB> {
    /// The user's parameters.
    pub(crate) fn arguments(&self) -> DB::Arguments {
        self.arguments.clone().unwrap_or_default()
    }

    /// Creates one of the agent's own queries, which refers to the user's parameters by number.
    pub(crate) fn with_same_parameters(&self, sql: String) -> Self {
        Self {
            sql: sqlx::AssertSqlSafe(sql).into_sql_str(),
            arguments: self.arguments.clone(),
            persistent: false,
            notes: None,
            filters: None,
            is_unlimited: false,
        }
    }
}

impl<DB: Database> Execute<'_, DB> for Statement<DB> {
    fn sql(self) -> SqlStr {
        match self.filters {
            Some(filters) => sqlx::AssertSqlSafe(filters.apply(self.sql.as_str())).into_sql_str(),
            None => self.sql,
        }
    }

    fn statement(&self) -> Option<&DB::Statement> {
        None
    }

    fn take_arguments(&mut self) -> Result<Option<DB::Arguments>, BoxDynError> {
        Ok(self.arguments.take())
    }

    fn persistent(&self) -> bool {
        // A filtered text seldom comes again.
        self.persistent && self.filters.is_none()
    }
}

/// The first row of a finished or running statement.
pub(crate) async fn first_row<DB: Database>(
    mut steps: BoxStream<'_, Result<Step<DB>, sqlx::Error>>,
) -> Result<Option<DB::Row>, sqlx::Error> {
    let mut first = None;
    // Read to the end: an error may follow the row.
    while let Some(step) = steps.try_next().await? {
        if let (Either::Right(row), None) = (step, &first) {
            first = Some(row);
        }
    }
    Ok(first)
}

/// Starts a statement of the application, and reports what becomes of it.
macro_rules! start {
    ($executor:expr, $writes:expr, $statement:expr) => {{
        let statement = $statement?;
        let writes = $writes;
        writes.note_text(statement.sql.as_str());
        let running = writes.statement(keywords::may_write(statement.sql.as_str()))?;
        let is_insert = keywords::begins_with(statement.sql.as_str(), &["INSERT"]);
        running.follow::<DB>(is_insert, $executor.start(statement).await)
    }};
}

/// Implements sqlx's `Executor` for types whose statements go through `start`. Prepare and describe
/// calls neither write nor lock, so they go directly to the connection.
macro_rules! executor {
    ($($database:ident, $type:ty: |$this:ident| $pooled:expr, $writes:expr;)*) => {
        $(impl<'c, DB: $database> sqlx::Executor<'c> for $type {
            type Database = DB;

            fn fetch_many<'e, 'q: 'e, E>(self, query: E) -> Steps<'e, DB>
            where
                'c: 'e,
                E: 'q + Execute<'q, DB>,
            {
                let ($this, statement) = (self, Statement::take(query));
                stream::once(async move { start!($this, $writes, statement) })
                    .try_flatten()
                    .boxed()
            }

            fn fetch_optional<'e, 'q: 'e, E>(
                self,
                query: E,
            ) -> BoxFuture<'e, Result<Option<DB::Row>, sqlx::Error>>
            where
                'c: 'e,
                E: 'q + Execute<'q, DB>,
            {
                let ($this, statement) = (self, Statement::take(query));
                Box::pin(async move { first_row::<DB>(start!($this, $writes, statement)?).await })
            }

            fn prepare_with<'e>(
                self,
                sql: SqlStr,
                parameters: &'e [DB::TypeInfo],
            ) -> BoxFuture<'e, Result<DB::Statement, sqlx::Error>>
            where
                'c: 'e,
            {
                let $this = self;
                Box::pin(async move { $pooled.prepare_with(sql, parameters).await })
            }

            fn describe<'e>(self, sql: SqlStr) -> BoxFuture<'e, Result<Describe<DB>, sqlx::Error>>
            where
                'c: 'e,
            {
                let $this = self;
                Box::pin(async move { $pooled.describe(sql).await })
            }
        })*
    };
}

executor! {
    Dialect, &'c mut AtConnection<DB>: |connection| connection.pooled(), connection.next_writes();
    Dialect, &'c mut AtTransaction<DB>: |tx| tx.0.pooled(), tx.next_writes();
    Dialect, &'c mut AtSavepoint<'_, DB>: |savepoint| AtConnection::pooled(savepoint), savepoint.next_writes();
    Dialect, &'c AtPool<DB>: |pool| PooledConnection::new(pool.acquire_direct().await?), pool.next_writes();
    OwnTables, &'c mut FencedTransaction<DB>: |tx| tx.pooled(), Writes::default();
    Concurrent, &'c mut XaConnection<DB>: |connection| connection.pooled(), connection.writes.clone();
    Concurrent, &'c mut XaTransaction<DB>: |tx| tx.0.pooled(), tx.writes.clone();
}
