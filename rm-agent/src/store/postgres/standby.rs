//! Makes sure that the synchronous standby has what the primary shows.
//!
//! A commit becomes visible even if its wait for the standby was canceled or cut short. A failover
//! would then lose it. The standby receives the WAL in order, so a later commit that it acknowledges
//! vouches for everything before.
//!
//! PostgreSQL reports a canceled wait only with a warning, which sqlx does not pass on. Whoever cancels
//! a wait reacts to a slow commit, so each slow commit is confirmed in that way.

use std::time::Instant;

use sqlx::{AssertSqlSafe, PgConnection};

use super::{AtPool, connection::PooledConnection};
use crate::{clock, limits, store::tables::own_tables::answered};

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

fn was_slow(began: Instant) -> bool {
    clock::now().saturating_duration_since(began) >= limits::SLOW_COMMIT
}

/// Waits until the synchronous standby has all that is visible now. Returns whether there is one.
pub(super) async fn confirm(connection: &mut PgConnection) -> Result<bool, sqlx::Error> {
    for _ in 0..limits::STANDBY_CONFIRMATIONS {
        let began = clock::now();
        let rows = sqlx::raw_sql(EMPTY_COMMIT).fetch_all(&mut *connection);
        let has_standby = !rows.await?.is_empty();
        if !has_standby || !was_slow(began) {
            return Ok(has_standby);
        }
    }
    let why = "the synchronous standby acknowledges commits too slowly to tell that it has them";
    Err(std::io::Error::new(std::io::ErrorKind::TimedOut, why).into())
}

/// Follows a commit or a prepare that was sent at `began`, and has succeeded.
pub(super) async fn confirm_if_slow(
    connection: &mut PgConnection,
    began: Instant,
) -> Result<(), sqlx::Error> {
    if was_slow(began) {
        Box::pin(confirm(connection)).await?;
    }
    Ok(())
}

/// Sends SQL that ends with a commit, which is durable when this returns.
pub(super) async fn commit(connection: &mut PgConnection, sql: String) -> Result<(), sqlx::Error> {
    let began = clock::now();
    let commit = sqlx::raw_sql(AssertSqlSafe(sql));
    commit.execute(&mut *connection).await?;
    confirm_if_slow(connection, began).await
}

impl AtPool {
    /// Like [`confirm`], on a phase-two connection. A server without a standby is asked only now and
    /// then.
    pub(super) async fn await_standby(&self) -> Result<(), sqlx::Error> {
        let known_until = *self.has_no_standby_until().lock();
        if known_until.is_some_and(|until| clock::now() < until) {
            return Ok(());
        }
        let mut pooled = PooledConnection::new(self.phase_two().acquire().await?);
        pooled.mark_dirty();
        let has_standby = answered(confirm(pooled.get())).await?;
        pooled.clean();
        *self.has_no_standby_until().lock() =
            (!has_standby).then(|| clock::now() + limits::NO_STANDBY_KEPT);
        Ok(())
    }
}
