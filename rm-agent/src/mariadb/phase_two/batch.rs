//! Undoes a batch of branches in one local transaction.
//!
//! Other rollbacks wait for the batch, so it gives up if a row is locked. After any failure, each
//! branch is undone in its own local transaction.

use sqlx::{AssertSqlSafe, MySql};

use super::{
    super::{AtPool, builder::lock_waits, connection::PooledConnection},
    end_undo, failure, mark_undone, rows,
};
use crate::{
    engine::{
        phase_two::{
            connect,
            finish::{BranchKey, PhaseTwoError, UNDOABLE},
            joined::Joined,
            row_waits::RowWaits,
        },
        tables::own_tables::OwnTables as _,
    },
    limits,
};

/// Undoes the branches that are suitable for a batch, and returns their keys. The result is
/// durable.
pub(super) async fn roll_back_batch(
    pool: &AtPool,
    branches: &[BranchKey],
) -> Result<Vec<BranchKey>, PhaseTwoError> {
    let mut pooled = connect(pool.phase_two()).await?;
    let undone = roll_back_inside(pool, &mut pooled, branches).await;
    let (undone, end) = match undone {
        Ok((undone, commit)) if !undone.is_empty() => (undone, Ok(commit)),
        nothing => (Vec::new(), nothing.map(|_| "ROLLBACK".to_owned())),
    };
    end_undo(pool, pooled, end).await.map(|()| undone)
}

/// Restores the rows, and returns the undone branches with the SQL that commits.
async fn roll_back_inside(
    pool: &AtPool,
    pooled: &mut PooledConnection,
    branches: &[BranchKey],
) -> Result<(Vec<BranchKey>, String), PhaseTwoError> {
    let begin = format!(
        "SET SESSION {}; START TRANSACTION; \
         SELECT xid, branch_id, rollback_info FROM undo_log FORCE INDEX (PRIMARY) \
         WHERE {} AND log_status = {UNDOABLE} AND LENGTH(rollback_info) <= {} FOR UPDATE NOWAIT",
        lock_waits(limits::TOGETHER_LOCK_TIMEOUT, limits::TOGETHER_LOCK_TIMEOUT),
        MySql::is_of_branches("undo_log", branches),
        limits::TOGETHER_UNDO_BYTES,
    );
    let found = sqlx::raw_sql(AssertSqlSafe(begin)).fetch_all(pooled.get());
    let found = found.await.map_err(|error| failure(&error))?;
    let joined = Joined::of(&found);
    let connection = pooled.get();
    rows::undo(
        connection,
        pool.planner(),
        joined.record,
        false,
        &mut RowWaits::new(),
    )
    .await?;
    let commit = mark_undone(&joined.branches);
    Ok((joined.branches, commit))
}
