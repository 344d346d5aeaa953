//! Phase two on SQLite: deletes undo records after a commit, restores rows after a rollback, and
//! cleans up leftovers.
//!
//! Everything here is idempotent and may run in two processes concurrently. The database's write
//! lock lets one of them proceed, and the other then sees the result.

mod apply;
pub(super) mod references;
mod renamed;
mod report;
mod rows;

use futures_util::future::BoxFuture;
use sqlx::{Row as _, Sqlite, sqlite::SqliteRow};

use super::{AtPool, CONSTRAINT, connection::PooledConnection, error_number, session};
use crate::{
    engine::{
        phase_two::{
            Verdict,
            finish::{
                BranchKey, LATE_COMMIT_MARKER, PhaseTwo, PhaseTwoError, UNDOABLE, UNDONE,
                UndoPolicy,
            },
            joined::Joined,
            judge,
        },
        tables::own_tables::OwnTables as _,
    },
    limits,
};

/// The database's clock, in milliseconds since 1970.
pub(super) const NOW: &str = "CAST(unixepoch('subsec') * 1000 AS INTEGER)";

/// Classifies a database error for phase two.
pub(super) fn failure(error: &sqlx::Error) -> PhaseTwoError {
    let reason = error.to_string();
    if session::is_locked(error) {
        return PhaseTwoError::Failed {
            reason: "another transaction holds the database's write lock; the agent will retry"
                .to_owned(),
        };
    }
    match error_number(error).map(|number| number & 0xff) {
        None => PhaseTwoError::of_driver(error),
        // An I/O error, a full disk, or a file that cannot be opened.
        Some(10 | 13 | 14) => PhaseTwoError::Unavailable { reason },
        // An SQL error (a missing table or column, or a trigger's RAISE), a read-only database, a
        // constraint violation, or a type mismatch.
        Some(1 | 8 | CONSTRAINT | 20) => PhaseTwoError::stuck(format!(
            "the database rejected the undo: {reason}; fix the cause and repair with retry, \
             or restore the rows manually and repair with accept"
        )),
        Some(_) => PhaseTwoError::Failed { reason },
    }
}

/// Opens a transaction that may write.
pub(super) async fn begin(pool: &AtPool) -> Result<PooledConnection, PhaseTwoError> {
    let connection = pool
        .phase_two()
        .acquire()
        .await
        .map_err(|error| failure(&error))?;
    let mut pooled = PooledConnection::new(connection);
    let max_wait = limits::PHASE_TWO_LOCK_TIMEOUT;
    let write_permit = pool.write_queue().acquire_for_phase_two(max_wait).await;
    session::lock(&mut pooled, write_permit, max_wait)
        .await
        .map_err(|error| failure(&error))?;
    Ok(pooled)
}

/// Commits the transaction durably.
pub(super) async fn commit(mut pooled: PooledConnection) -> Result<(), PhaseTwoError> {
    let committed = sqlx::raw_sql("COMMIT").execute(pooled.get()).await;
    match committed {
        Ok(_) => {
            pooled.clean();
            Ok(())
        }
        Err(error) => {
            let _ = pooled.roll_back().await;
            Err(failure(&error))
        }
    }
}

impl PhaseTwo for Sqlite {
    fn roll_back(
        pool: &AtPool,
        branch: BranchKey,
        was_done: bool,
        policy: UndoPolicy,
    ) -> BoxFuture<'_, Result<(), PhaseTwoError>> {
        Box::pin(roll_back(pool, branch, was_done, policy))
    }

    fn roll_back_batch<'a>(
        pool: &'a AtPool,
        branches: &'a [BranchKey],
    ) -> BoxFuture<'a, Result<Vec<BranchKey>, PhaseTwoError>> {
        Box::pin(async move {
            let mut pooled = begin(pool).await?;
            let undone = roll_back_joined(pool, &mut pooled, branches).await;
            end(pooled, undone).await
        })
    }
}

/// Commits if `done` is a success, and rolls back otherwise.
async fn end<T>(
    mut pooled: PooledConnection,
    done: Result<T, PhaseTwoError>,
) -> Result<T, PhaseTwoError> {
    if done.is_ok() {
        commit(pooled).await?;
    } else {
        let _ = pooled.roll_back().await;
    }
    done
}

async fn roll_back_joined(
    pool: &AtPool,
    pooled: &mut PooledConnection,
    branches: &[BranchKey],
) -> Result<Vec<BranchKey>, PhaseTwoError> {
    let records = format!(
        "SELECT xid, branch_id, rollback_info FROM main.undo_log \
         WHERE {} AND log_status = {UNDOABLE} AND length(rollback_info) <= {}",
        Sqlite::is_of_branches("undo_log", branches),
        limits::TOGETHER_UNDO_BYTES,
    );
    let found = sqlx::raw_sql(sqlx::AssertSqlSafe(records)).fetch_all(pooled.get());
    let found = found.await.map_err(|error| failure(&error))?;
    let joined = Joined::of(&found);
    rows::undo(pooled.get(), pool, joined.record, false).await?;
    for key in &joined.branches {
        mark(pooled, *key, UNDONE).await?;
    }
    Ok(joined.branches)
}

/// Undoes a branch durably. A repeated call finds the branch marked as undone in `undo_log` and
/// does nothing. `was_done` means that the branch reported its local commit, so its undo record
/// must exist.
pub(crate) async fn roll_back(
    pool: &AtPool,
    key: BranchKey,
    was_done: bool,
    policy: UndoPolicy,
) -> Result<(), PhaseTwoError> {
    let mut pooled = begin(pool).await?;
    let undone = roll_back_inside(pool, &mut pooled, key, was_done, policy).await;
    end(pooled, undone).await
}

async fn roll_back_inside(
    pool: &AtPool,
    pooled: &mut PooledConnection,
    key: BranchKey,
    was_done: bool,
    policy: UndoPolicy,
) -> Result<(), PhaseTwoError> {
    // A branch that was committing held the write lock, so it has ended by now. If the branch has
    // not begun yet, a marker row written in place of its undo record makes its commit fail.
    let row = sqlx::query(
        "SELECT rollback_info, log_status FROM main.undo_log WHERE xid = ? AND branch_id = ?",
    )
    .bind(key.xid_column())
    .bind(key.branch_column())
    .fetch_optional(pooled.get())
    .await
    .map_err(|error| failure(&error))?;
    let read = |row: &SqliteRow| Ok((row.try_get(1)?, row.try_get::<Vec<u8>, _>(0)?));
    let row: Option<(i16, Vec<u8>)> = row
        .as_ref()
        .map(read)
        .transpose()
        .map_err(|error: sqlx::Error| failure(&error))?;
    let found = row.as_ref().map(|(status, record)| (*status, &record[..]));
    match judge(key, found, was_done, policy)? {
        Verdict::Nothing if row.is_none() => return mark(pooled, key, LATE_COMMIT_MARKER).await,
        Verdict::Nothing => return Ok(()),
        Verdict::KeepRows => {}
        Verdict::Undo(record) => {
            rows::undo(pooled.get(), pool, record, policy == UndoPolicy::Forced).await?;
        }
    }
    mark(pooled, key, UNDONE).await
}

/// Writes a row with this status and no row images to `undo_log`, to mark the branch as rolled
/// back.
async fn mark(
    pooled: &mut PooledConnection,
    key: BranchKey,
    status: i16,
) -> Result<(), PhaseTwoError> {
    let sql = format!(
        "INSERT OR REPLACE INTO main.undo_log \
         (xid, branch_id, rollback_info, log_status, log_created) VALUES (?, ?, X'', ?, {NOW})"
    );
    sqlx::query(sqlx::AssertSqlSafe(sql))
        .bind(key.xid_column())
        .bind(key.branch_column())
        .bind(status)
        .execute(pooled.get())
        .await
        .map(drop)
        .map_err(|error| failure(&error))
}
