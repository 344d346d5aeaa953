//! Queries `information_schema`, and never takes an incomplete result for the whole.
//!
//! In a transaction that has touched a table, MariaDB does not wait for another table's exclusive
//! metadata lock. It leaves that table out, and only warns. So each query is sent as text, with
//! `SHOW WARNINGS` in the same message.

use std::{borrow::Cow, collections::BTreeSet, error::Error as StdError, time::Duration};

use futures_util::TryStreamExt as _;
use sqlx::{
    AssertSqlSafe, Either, Executor as _, MySqlConnection,
    error::{DatabaseError, ErrorKind},
    mysql::MySqlRow,
};

use super::{super::codes::WARN_I_S_SKIPPED_TABLE, required};
use crate::{at::mysql::NO_LIMIT, clock};

/// How long to retry a catalog query that skips a table locked by DDL. Most DDL holds its lock only
/// briefly, and the caller holds locks too, so it cannot wait long.
const MAX_WAIT: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);

/// The highest `max_error_count`. With a lower one, other warnings could crowd out those about
/// skipped tables.
const ALL_WARNINGS: u16 = u16::MAX;

/// A query of the catalog that returns all its rows, whatever the session's `sql_select_limit`.
pub(in crate::mariadb) fn query(sql: &str) -> Query {
    Query(format!(
        "/*M!SET STATEMENT max_error_count = {ALL_WARNINGS} FOR*/ {sql} {NO_LIMIT}; \
         SHOW WARNINGS LIMIT {ALL_WARNINGS}"
    ))
}

pub(in crate::mariadb) struct Query(String);

/// The result of running a query once.
struct Pass {
    rows: Vec<MySqlRow>,
    /// The server's warning for each table that it left out of the result because DDL had locked
    /// it.
    skipped: BTreeSet<String>,
}

impl Query {
    /// Replaces the next `?` with a name, or with NULL.
    pub(in crate::mariadb) fn bind<'a>(self, name: impl Into<Option<&'a str>>) -> Self {
        let literal = match name.into() {
            Some(name) => format!("_utf8mb4 X'{}'", hex::encode(name.as_bytes())),
            None => "NULL".to_owned(),
        };
        Self(self.0.replacen('?', &literal, 1))
    }

    /// Runs the catalog query, and repeats it until the server skips no table that is locked by
    /// DDL.
    ///
    /// # Errors
    ///
    /// Returns a retryable error if a table stays locked by DDL.
    pub(in crate::mariadb) async fn fetch_all(
        self,
        connection: &mut MySqlConnection,
    ) -> Result<Vec<MySqlRow>, sqlx::Error> {
        let began = clock::now();
        loop {
            let pass = self.run(connection).await?;
            match pass.skipped.first() {
                None => return Ok(pass.rows),
                Some(warning) => pause(began, warning).await?,
            }
        }
    }

    pub(super) async fn fetch_optional(
        self,
        connection: &mut MySqlConnection,
    ) -> Result<Option<MySqlRow>, sqlx::Error> {
        Ok(self.fetch_all(connection).await?.into_iter().next())
    }

    /// Repeats the catalog query until each table is in at least one of the results, since the
    /// server skips tables that DDL has locked. On a server with frequent DDL, a query of all
    /// databases may never see them all at once.
    pub(super) async fn fetch_passes(
        self,
        connection: &mut MySqlConnection,
    ) -> Result<Vec<Vec<MySqlRow>>, sqlx::Error> {
        let Pass { rows, mut skipped } = self.run(connection).await?;
        let mut passes = vec![rows];
        let began = clock::now();
        while let Some(warning) = skipped.first() {
            pause(began, warning).await?;
            let pass = self.run(connection).await?;
            skipped.retain(|warning| pass.skipped.contains(warning));
            passes.push(pass.rows);
        }
        Ok(passes)
    }

    async fn run(&self, connection: &mut MySqlConnection) -> Result<Pass, sqlx::Error> {
        let mut steps = connection.fetch_many(sqlx::raw_sql(AssertSqlSafe(self.0.clone())));
        let (mut rows, mut warnings) = (Vec::new(), Vec::new());
        let mut has_ended = false;
        while let Some(step) = steps.try_next().await? {
            match step {
                Either::Left(_) => has_ended = true,
                Either::Right(row) if has_ended => warnings.push(row),
                Either::Right(row) => rows.push(row),
            }
        }
        let mut skipped = BTreeSet::new();
        for warning in &warnings {
            if required(warning, 1)?.parse() == Ok(WARN_I_S_SKIPPED_TABLE) {
                skipped.insert(required(warning, 2)?);
            }
        }
        Ok(Pass { rows, skipped })
    }
}

/// Waits before a catalog query is repeated, or fails if a table has been locked for too long.
async fn pause(began: std::time::Instant, warning: &str) -> Result<(), sqlx::Error> {
    if clock::now().saturating_duration_since(began) >= MAX_WAIT {
        return Err(sqlx::Error::Database(Box::new(Skipped(format!(
            "cannot read the catalog completely: {warning}; retry when that statement has ended"
        )))));
    }
    tokio::time::sleep(PAUSE).await;
    Ok(())
}

/// The error for a catalog query that skipped a table locked by DDL. It has a deadlock's SQLSTATE,
/// so that callers retry.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Skipped(String);

impl DatabaseError for Skipped {
    fn message(&self) -> &str {
        &self.0
    }

    fn code(&self) -> Option<Cow<'_, str>> {
        Some("40001".into())
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::Other
    }

    fn as_error(&self) -> &(dyn StdError + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn StdError + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> Box<dyn StdError + Send + Sync + 'static> {
        self
    }
}
