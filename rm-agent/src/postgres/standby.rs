//! [Waits for the synchronous standby](crate::engine::standby) of PostgreSQL.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, PgConnection, Postgres};

use super::AtPool;
use crate::{
    clock,
    engine::standby::{Replicated, confirm_if_slow},
    limits,
};

/// A commit that waits for the standby, and returns a row if there is one. A commit waits only if it
/// has written to the WAL. The message does that without a table, and is rolled back, so that
/// logical decoding does not see it.
const EMPTY_COMMIT: &str = "
SET LOCAL synchronous_commit = on;
DO $$ BEGIN
    IF pg_catalog.current_setting('synchronous_standby_names') <> '' THEN
        PERFORM pg_catalog.pg_logical_emit_message(true, 'accede', ''::text);
        RAISE raise_exception;
    END IF;
EXCEPTION
    WHEN raise_exception THEN NULL;
    WHEN insufficient_privilege THEN RAISE WARNING
        'accede cannot wait for the synchronous standby; grant EXECUTE on pg_logical_emit_message';
END $$;
SELECT WHERE pg_catalog.current_setting('synchronous_standby_names') <> ''";

impl Replicated for Postgres {
    const SLOW_COMMIT: Duration = limits::SLOW_COMMIT;

    fn commit_nothing(connection: &mut PgConnection) -> BoxFuture<'_, sqlx::Result<bool>> {
        let rows = sqlx::raw_sql(EMPTY_COMMIT).fetch_all(connection);
        Box::pin(async { Ok(!rows.await?.is_empty()) })
    }
}

/// Sends SQL that ends with a commit, which is durable when this returns.
pub(super) async fn commit(connection: &mut PgConnection, sql: String) -> Result<(), sqlx::Error> {
    let began = clock::now();
    let commit = sqlx::raw_sql(AssertSqlSafe(sql));
    commit.execute(&mut *connection).await?;
    confirm_if_slow::<Postgres>(connection, began).await
}

impl AtPool {
    pub(super) async fn await_standby(&self) -> Result<(), sqlx::Error> {
        self.standby().wait(self.phase_two()).await
    }
}
