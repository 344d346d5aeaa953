//! The events that fire triggers.

use crate::at::codec::UndoTable;

/// A set of trigger events (INSERT, UPDATE, DELETE), as the bits of PostgreSQL's
/// `pg_trigger.tgtype`.
pub(crate) type Events = i16;
pub(crate) const INSERT: Events = 4;
pub(crate) const DELETE: Events = 8;
pub(crate) const UPDATE: Events = 16;

/// The trigger events that undoing these rows causes, provided that the rows do not conflict with
/// each other.
pub(crate) fn by_undo(undo: &UndoTable) -> Events {
    let rows = undo.rows.iter();
    let of_row = rows.map(|row| undoing(row.before.is_some(), row.after.is_some()));
    of_row.fold(0, |all, events| all | events)
}

/// The trigger event that undoes a change, given whether the row existed before and after it.
pub(crate) fn undoing(before: bool, after: bool) -> Events {
    match (before, after) {
        (true, true) => UPDATE,
        (false, _) => DELETE,
        (true, false) => INSERT,
    }
}
