//! Read-only work, for tasks that have neither an XID nor a mark.
//!
//! SQLite enforces this itself: with `query_only`, it rejects every write. Separate connections are
//! used, so the setting never has to be reset.

use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use sqlx::Executor as _;
use sqlx_core::ext::async_stream::TryAsyncStream;

use super::{AtPool, Statement, Step};
use crate::context::Kind;

/// Makes a connection read-only. Sent before each use, because the previous user may have switched
/// `query_only` off.
pub(super) const QUERY_ONLY: &str = "PRAGMA query_only = ON";
pub(super) const BEGIN: &str = "PRAGMA query_only = ON; BEGIN";

/// The primary code `SQLITE_READONLY`. Its extended codes report problems with the file.
pub(super) const READ_ONLY: i32 = 8;

impl AtPool {
    /// Runs a single statement on a read-only connection.
    pub(super) fn read(&self, statement: Statement) -> BoxStream<'_, Result<Step, sqlx::Error>> {
        let sql = statement.sql.clone();
        let steps = TryAsyncStream::new(move |steps| async move {
            let mut pooled = self.acquire_for(Kind::ReadOnly).await?;
            pooled.get().execute(QUERY_ONLY).await?;
            let mut made = pooled.get().fetch_many(statement);
            while let Some(step) = made.try_next().await? {
                steps.r#yield(step).await;
            }
            Ok(())
        });
        let steps =
            steps.map_err(move |error| self.explain_refused_write(error, sql.as_str(), true));
        steps.boxed()
    }
}
