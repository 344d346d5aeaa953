//! Begins a branch on SQLite.

use std::{io, time::Duration};

use sqlx::Row as _;

use super::{
    AtPool,
    capture::{Capture, LOG},
    connection::PooledConnection,
    is_busy,
    write_queue::WritePermit,
};
use crate::clock;

/// The session details that the database returned when the branch began.
#[derive(Clone, Debug)]
pub(super) struct Session {
    /// When the branch began by the database's clock, in milliseconds since 1970.
    pub(super) began_ms: i64,
    /// The schema version. No other connection can change it before the branch ends.
    pub(super) version: i64,
    /// Whether the connection already has `PRAGMA recursive_triggers` on.
    pub(super) recursive_triggers: bool,
    /// How many rows the connection changed before the branch.
    pub(super) total_changes: i64,
    /// The connection's capture log and triggers.
    pub(super) capture: Capture,
}

/// A transaction timed out in the pool's write queue.
#[derive(Debug, thiserror::Error)]
#[error("other transactions in this process hold the database's write lock")]
struct NotMyTurn;

/// Whether another connection has the database's write lock, in this process or elsewhere.
pub(super) fn is_locked(error: &sqlx::Error) -> bool {
    let timed_out_in_queue = match error {
        sqlx::Error::Io(io) => io.get_ref().is_some_and(|inner| inner.is::<NotMyTurn>()),
        _ => false,
    };
    timed_out_in_queue || is_busy(error)
}

/// Takes the database's write lock, which other pools or processes may hold.
pub(super) async fn lock(
    pooled: &mut PooledConnection,
    write_permit: Option<WritePermit>,
    max_wait: Duration,
) -> Result<(), sqlx::Error> {
    let began = clock::now();
    let Some(write_permit) = write_permit else {
        let error = io::Error::new(io::ErrorKind::TimedOut, NotMyTurn);
        return Err(sqlx::Error::Io(error));
    };
    pooled.session().write_permit = Some(write_permit);
    loop {
        pooled.mark_dirty();
        // Each attempt waits briefly inside SQLite, for its busy timeout.
        match sqlx::raw_sql("BEGIN IMMEDIATE").execute(pooled.get()).await {
            Err(error) if is_busy(&error) => {
                if clock::now().saturating_duration_since(began) >= max_wait {
                    pooled.clean();
                    return Err(error);
                }
            }
            result => return result.map(drop),
        }
    }
}

/// Begins a branch. A connection whose capture triggers are for another schema version is replaced.
pub(super) async fn begin(
    pooled: &mut PooledConnection,
    pool: &AtPool,
    max_wait: Duration,
) -> Result<Session, sqlx::Error> {
    loop {
        let write_permit = pool.write_queue().acquire_for_branch(max_wait).await;
        lock(pooled, write_permit, max_wait).await?;
        let capture = Capture::read(pooled.get()).await?;
        if capture.log_root.is_some() {
            let clear = format!("DELETE FROM temp.{LOG}");
            sqlx::raw_sql(sqlx::AssertSqlSafe(clear))
                .execute(pooled.get())
                .await?;
        }
        let row = sqlx::query(
            "SELECT CAST(unixepoch('subsec') * 1000 AS INTEGER), s.schema_version, \
             r.recursive_triggers, total_changes() \
             FROM pragma_schema_version s, pragma_recursive_triggers r",
        )
        .fetch_one(pooled.get())
        .await?;
        let session = Session {
            began_ms: row.try_get(0)?,
            version: row.try_get_unchecked(1)?,
            recursive_triggers: row.try_get_unchecked(2)?,
            total_changes: row.try_get(3)?,
            capture,
        };
        match session.capture.version {
            Some(version) if version != session.version => {
                pooled.renew(pool.branches().pool()).await?
            }
            _ => return Ok(session),
        }
    }
}
