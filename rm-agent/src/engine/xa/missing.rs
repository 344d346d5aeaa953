//! Responds to an XA order whose prepared transaction is missing. The branch's row in
//! `accede_fence` shows what happened to it.

use super::{BARRED, COMMITTED};
use crate::engine::phase_two::finish::{BranchKey, PhaseTwoError, UndoPolicy};

/// Handles a commit order that finds no prepared transaction. `status` is that of the fence row, if
/// there is one.
///
/// # Errors
/// Stuck, unless the row shows that the branch was committed.
pub(crate) fn commit_missing(
    key: BranchKey,
    name: &str,
    status: Option<i16>,
) -> Result<(), PhaseTwoError> {
    let BranchKey { xid, branch } = key;
    match status {
        Some(COMMITTED) => Ok(()),
        Some(other) => Err(PhaseTwoError::stuck(format!(
            "branch {branch} of transaction {xid} must commit, but its row in accede_fence \
             has the status {other}: it was already rolled back here; redo its changes \
             manually, then repair with skip"
        ))),
        None => Err(PhaseTwoError::stuck(format!(
            "branch {branch} of transaction {xid} must commit, but neither the prepared \
             transaction {name} nor its row in accede_fence exists: it was rolled back \
             manually, the database reverted to an earlier state, or it moved here and left the \
             prepared transaction on its former server; redo its changes manually, then repair \
             with skip. MariaDB can hide a prepared transaction until it restarts, so on MariaDB \
             restart the server first. If XA RECOVER then lists the transaction, run \
             `SET SESSION sql_log_bin = 0; XA COMMIT {name}`, which keeps replicas running, and \
             repair with retry"
        ))),
    }
}

/// Handles a rollback order that finds no prepared transaction. `status` is that of the fence row,
/// which was inserted as `BARRED`, to block a late prepare, if it was missing. `by_hand` names the
/// command that may have committed the branch manually.
///
/// # Errors
/// Stuck, unless the branch was barred or an operator accepts its changes.
pub(crate) fn roll_back_missing(
    key: BranchKey,
    status: i16,
    policy: UndoPolicy,
    by_hand: &str,
) -> Result<(), PhaseTwoError> {
    let BranchKey { xid, branch } = key;
    match status {
        BARRED => Ok(()),
        // The branch has committed and XA has no undo record, so an operator can only accept its
        // changes.
        COMMITTED if policy == UndoPolicy::AcceptCurrent => Ok(()),
        COMMITTED => Err(PhaseTwoError::stuck(format!(
            "branch {branch} of transaction {xid} must roll back, but was committed here: \
             {by_hand} was run manually; undo its changes manually, then repair with accept"
        ))),
        other => Err(PhaseTwoError::stuck(format!(
            "accede_fence has the status {other} for branch {branch} of transaction {xid}, \
             which is not an XA status: upgrade the service, then repair with retry"
        ))),
    }
}
