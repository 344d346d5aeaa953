//! The part of undoing an AT branch that all databases share. Each dialect locks, reads and
//! restores rows in its own way.

pub(crate) mod finish;
pub(crate) mod joined;
pub(crate) mod ledger;
pub(crate) mod receipts;
pub(crate) mod report;
pub(crate) mod row_waits;
pub(crate) mod undo_wait;

use sqlx::Pool;

use super::{
    phase_two::finish::{BranchKey, PhaseTwoError, UNDOABLE, UndoPolicy},
    pool::connection::{Poolable, PooledConnection},
};
use crate::at::{
    codec::{UndoRecord, UndoRow},
    image::RowImage,
};

/// The work that remains for a rollback order, once it has locked the branch's row in `undo_log`.
pub(crate) enum Verdict {
    /// No work remains: the branch was undone before, or never committed in this database.
    Nothing,
    /// An operator accepted the current rows, so only the undo record is marked as undone.
    KeepRows,
    /// Restore the rows, then mark the undo record as undone.
    Undo(UndoRecord),
}

/// Decides what a rollback must do, from the status and the record in the branch's `undo_log` row.
/// `row` is `None` if there was no row before this order. `was_done` means that the branch reported
/// its local commit, so the row must exist.
///
/// # Errors
/// Stuck, if the record is missing or damaged.
pub(crate) fn judge(
    key: BranchKey,
    row: Option<(i16, &[u8])>,
    was_done: bool,
    policy: UndoPolicy,
) -> Result<Verdict, PhaseTwoError> {
    let accepts = policy == UndoPolicy::AcceptCurrent;
    match row {
        None if was_done && !accepts => Err(PhaseTwoError::stuck(format!(
            "branch {} of transaction {} committed here, but its undo record is missing: the \
             database reverted to an earlier state, or the row was deleted; restore the rows \
             manually, then repair with accept",
            key.branch, key.xid
        ))),
        Some((UNDOABLE, _)) if accepts => Ok(Verdict::KeepRows),
        Some((UNDOABLE, record)) => UndoRecord::decode(record)
            .map(Verdict::Undo)
            .map_err(|error| PhaseTwoError::stuck(error.to_string())),
        _ => Ok(Verdict::Nothing),
    }
}

/// Acquires a connection of a phase-two pool, which is closed on drop unless it is marked clean.
pub(crate) async fn connect<DB: Poolable>(
    pool: &Pool<DB>,
) -> Result<PooledConnection<DB>, PhaseTwoError> {
    let connection = pool.acquire().await;
    let connection = connection.map_err(|error| PhaseTwoError::no_connection(&error))?;
    let mut pooled = PooledConnection::new(connection);
    pooled.mark_dirty();
    Ok(pooled)
}

/// An image of each row, for finding it by its key.
pub(crate) fn images_of(rows: &[UndoRow]) -> Result<Vec<&RowImage>, PhaseTwoError> {
    let images: Option<_> = rows.iter().map(UndoRow::any_image).collect();
    images.ok_or_else(|| PhaseTwoError::stuck("the undo record has an empty row"))
}
