//! Runs SeaORM's statements on the sqlx executor of any of the three databases.

use std::pin::Pin;

use futures_util::Stream;
use sea_orm::{DbBackend, DbErr, QueryResult, RuntimeErr, Statement, Values};
use sea_query_sqlx::SqlxValues;
use sqlx::{AssertSqlSafe, Database, IntoArguments, query::Query};

/// A value whose type depends on the database: PostgreSQL, MySQL or SQLite.
#[derive(Clone, Debug)]
pub(crate) enum Backend<P, M, S> {
    Postgres(P),
    MySql(M),
    Sqlite(S),
}

impl<P, M, S> Backend<P, M, S> {
    pub(crate) fn name(&self) -> DbBackend {
        match self {
            Self::Postgres(_) => DbBackend::Postgres,
            Self::MySql(_) => DbBackend::MySql,
            Self::Sqlite(_) => DbBackend::Sqlite,
        }
    }
}

/// Evaluates the same expression for each [`Backend`].
macro_rules! on_any {
    ($backend:expr, |$value:ident| $body:expr) => {
        match $backend {
            $crate::statements::Backend::Postgres($value) => $body,
            $crate::statements::Backend::MySql($value) => $body,
            $crate::statements::Backend::Sqlite($value) => $body,
        }
    };
}

/// Implements `ConnectionTrait` and `StreamTrait`. The type must have a method `acquire`, whose
/// result has a method `executor` that returns a [`Backend`] of executors.
macro_rules! runs_statements {
    ($type:ty) => {
        const _: () = {
            use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture};
            use sea_orm::{DbBackend, DbErr, ExecResult, QueryResult, Statement};
            use $crate::statements::{Rows, exec_error, query, query_error};

            #[async_trait::async_trait]
            impl sea_orm::ConnectionTrait for $type {
                fn get_database_backend(&self) -> DbBackend {
                    self.backend()
                }

                async fn execute_raw(&self, statement: Statement) -> Result<ExecResult, DbErr> {
                    let mut guard = self.acquire().await?;
                    on_any!(guard.executor()?, |on| query(statement)
                        .execute(on)
                        .await
                        .map(Into::into))
                    .map_err(exec_error)
                }

                async fn execute_unprepared(&self, sql: &str) -> Result<ExecResult, DbErr> {
                    let mut guard = self.acquire().await?;
                    let sql = sqlx::raw_sql(sqlx::AssertSqlSafe(sql));
                    on_any!(guard.executor()?, |on| sql
                        .execute(on)
                        .await
                        .map(Into::into))
                    .map_err(exec_error)
                }

                async fn query_one_raw(
                    &self,
                    statement: Statement,
                ) -> Result<Option<QueryResult>, DbErr> {
                    let mut guard = self.acquire().await?;
                    on_any!(guard.executor()?, |on| {
                        let row = query(statement).fetch_optional(on).await;
                        Ok(row.map_err(query_error)?.map(Into::into))
                    })
                }

                async fn query_all_raw(
                    &self,
                    statement: Statement,
                ) -> Result<Vec<QueryResult>, DbErr> {
                    let mut guard = self.acquire().await?;
                    on_any!(guard.executor()?, |on| query(statement)
                        .fetch(on)
                        .map_ok(QueryResult::from)
                        .try_collect()
                        .await)
                    .map_err(query_error)
                }
            }

            impl sea_orm::StreamTrait for $type {
                type Stream<'a> = Rows<'a>;

                fn get_database_backend(&self) -> DbBackend {
                    self.backend()
                }

                fn stream_raw(
                    &self,
                    statement: Statement,
                ) -> BoxFuture<'_, Result<Rows<'_>, DbErr>> {
                    let rows: Rows<'_> = Box::pin(async_stream::try_stream! {
                        let mut guard = self.acquire().await?;
                        let executor = guard.executor()?;
                        let mut rows = on_any!(executor, |on| {
                            query(statement).fetch(on).map_ok(QueryResult::from).boxed()
                        });
                        while let Some(row) = rows.try_next().await.map_err(query_error)? {
                            yield row;
                        }
                    });
                    Box::pin(std::future::ready(Ok(rows)))
                }
            }
        };
    };
}

/// A stream of rows.
pub(crate) type Rows<'a> = Pin<Box<dyn Stream<Item = Result<QueryResult, DbErr>> + Send + 'a>>;

pub(crate) fn query<DB: Database>(statement: Statement) -> Query<'static, DB, SqlxValues>
where
    SqlxValues: IntoArguments<DB>,
{
    let values = statement.values.unwrap_or(Values(Vec::new()));
    sqlx::query_with(AssertSqlSafe(statement.sql), SqlxValues(values))
}

pub(crate) fn exec_error(error: sqlx::Error) -> DbErr {
    DbErr::Exec(RuntimeErr::SqlxError(error.into()))
}

pub(crate) fn query_error(error: sqlx::Error) -> DbErr {
    DbErr::Query(RuntimeErr::SqlxError(error.into()))
}
