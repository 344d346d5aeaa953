//! SQL for Accede's own tables on SQLite.

use std::time::Duration;

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, Sqlite, SqlitePool, sqlite::SqliteRow};

use super::{
    AtPool,
    branch::{commit_error, undo_error, until},
    connection::PooledConnection,
    phase_two::{self, NOW, failure},
    session,
};
use crate::{
    clock,
    engine::{
        phase_two::finish::{BranchKey, PhaseTwoError},
        tables::own_tables::{Begun, Opened, OwnTables, Refusal},
        transaction::outcome::NotCommitted,
    },
    error::Error,
};

impl OwnTables for Sqlite {
    /// When the transaction began by the database's clock, in milliseconds since 1970.
    type Begun = i64;

    const NOW: &'static str = NOW;

    fn find_table(name: &'static str) -> String {
        format!("SELECT 1 FROM main.sqlite_schema WHERE name = '{name}'")
    }

    fn table(_: &AtPool, name: &str) -> String {
        format!("main.{name}")
    }

    fn text(text: &str) -> String {
        format!("CAST({} AS TEXT)", Self::bytes(text.as_bytes()))
    }

    fn bytes(bytes: &[u8]) -> String {
        format!("X'{}'", hex::encode(bytes))
    }

    fn age_ms(column: &str) -> String {
        format!("CASE WHEN {column} >= 0 THEN MAX(0, {NOW} - {column}) END")
    }

    fn is_older(column: &str, age: Duration) -> String {
        let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX / 2);
        format!("{NOW} - {column} >= {age}")
    }

    fn after(time: Duration) -> String {
        format!("{NOW} + {}", time.as_millis())
    }

    fn before(time: Duration) -> String {
        format!("{NOW} - {}", time.as_millis())
    }

    fn in_time(begun: &Begun<Self>, left: Duration) -> String {
        let (began, until) = (begun.own, until(begun.own, left));
        format!(
            "(SELECT CASE WHEN now >= {began} AND now < {until} THEN now END \
             FROM (SELECT {NOW} AS now))"
        )
    }

    fn enter(insert: String, _: &str, _: BranchKey) -> String {
        format!(
            "{insert} ON CONFLICT (xid, branch_id) DO UPDATE SET xid = excluded.xid RETURNING status"
        )
    }

    fn is_of_branches(_: &str, branches: &[BranchKey]) -> String {
        let values = branches.iter().map(|key| {
            let (xid, branch) = (key.xid_column(), key.branch_column());
            format!("({xid}, {branch})")
        });
        let values: Vec<String> = values.collect();
        format!("(xid, branch_id) IN (VALUES {})", values.join(", "))
    }

    /// The SQL condition that no transaction older than a row of Accede's tables is still open. It
    /// is always true on SQLite: such a transaction would have held the write lock, and kept the
    /// row from being written.
    fn no_older_transaction_sql(_: &str) -> String {
        "TRUE".to_owned()
    }

    fn query_pool(
        pool: &SqlitePool,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<SqliteRow>, sqlx::Error>> {
        Box::pin(sqlx::raw_sql(AssertSqlSafe(text)).fetch_all(pool))
    }

    fn finish_returning(
        pool: &AtPool,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<SqliteRow>, PhaseTwoError>> {
        Box::pin(async move {
            let mut pooled = phase_two::begin(pool).await?;
            let rows = sqlx::raw_sql(AssertSqlSafe(text)).fetch_all(pooled.get());
            let rows = rows.await.map_err(|error| failure(&error))?;
            phase_two::commit(pooled).await.map(|()| rows)
        })
    }

    fn is_no_table(error: &sqlx::Error) -> bool {
        error.to_string().contains("no such table")
    }

    fn refusal(error: &sqlx::Error) -> Option<Refusal> {
        matches!(failure(error), PhaseTwoError::Stuck { .. }).then_some(Refusal::Other)
    }

    fn open(pool: &AtPool, text: String) -> BoxFuture<'_, Opened<Self>> {
        Box::pin(async move {
            let mut pooled = phase_two::begin(pool).await?;
            let rows = sqlx::raw_sql(AssertSqlSafe(text)).fetch_all(pooled.get());
            let rows = rows.await.map_err(|error| failure(&error))?;
            Ok((pooled, rows))
        })
    }

    fn begin_try<'c>(
        pool: &'c AtPool,
        pooled: &'c mut PooledConnection,
        _: &'c SqlitePool,
        lock_wait: Duration,
    ) -> BoxFuture<'c, Result<Begun<Self>, Error>> {
        Box::pin(async move {
            let begin = async {
                let write_permit = pool.write_queue().acquire_for_branch(lock_wait).await;
                session::lock(pooled, write_permit, lock_wait).await?;
                sqlx::query_scalar(AssertSqlSafe(format!("SELECT {NOW}")))
                    .fetch_one(pooled.get())
                    .await
            };
            let own = begin
                .await
                .map_err(Error::database("beginning the branch"))?;
            Ok(Begun {
                at: clock::now(),
                backend: None,
                own,
            })
        })
    }

    fn commit_with<'c>(
        pooled: &'c mut PooledConnection,
        xid: Xid,
        _: &'c Begun<Self>,
        insert: String,
    ) -> BoxFuture<'c, Result<(), NotCommitted>> {
        Box::pin(async move {
            let inserted = sqlx::raw_sql(AssertSqlSafe(insert)).execute(pooled.get());
            if let Err(error) = inserted.await {
                return Err(NotCommitted {
                    error: undo_error(xid, error),
                    certain: true,
                });
            }
            let committed = sqlx::raw_sql("COMMIT").execute(pooled.get()).await;
            committed
                .map(drop)
                .map_err(|error| commit_error(xid, error))
        })
    }

    fn failure(error: &sqlx::Error) -> PhaseTwoError {
        failure(error)
    }
}
