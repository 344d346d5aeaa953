//! Restores a branch's rows to their state before the branch.
//!
//! Every row is locked and compared first. The rows are changed, in reverse order, only if all of
//! them can be undone.

use std::{collections::BTreeSet, sync::Arc};

use sqlx::MySqlConnection;

use super::{
    super::{catalog::columns, plan::Planner, session::send},
    PhaseTwoError, added,
    apply::apply_all,
    failure, renamed, report, set_lock_timeout,
    table::{CurrentRow, CurrentTable},
};
use crate::at::{
    codec::{UndoRecord, UndoRow},
    image::RowImage,
    merge::UndoTarget,
};
use crate::engine::phase_two::{images_of, row_waits::RowWaits};

/// The undo of one row.
pub(super) struct Step {
    pub(super) table: usize,
    pub(super) row: UndoRow,
    pub(super) current: Option<CurrentRow>,
    /// The row's state after the undo: its before image, plus the permitted changes of other
    /// writers.
    pub(super) target: Option<RowImage>,
    /// The complete row, while it is temporarily deleted to resolve a unique-key conflict.
    pub(super) parked: Option<CurrentRow>,
    /// The value of [`current`](Self::current) before the row was temporarily deleted.
    pub(super) was: Option<CurrentRow>,
}

/// Locks the rows that may have been busy in earlier attempts.
pub(super) async fn lock_first_rows(
    connection: &mut MySqlConnection,
    record: &UndoRecord,
    waits: &mut RowWaits,
) -> Result<(), PhaseTwoError> {
    for (undo, on_locked) in waits.first_rows(record) {
        let columns = columns::read(connection, &undo.schema, &undo.name).await;
        let table = CurrentTable::new(undo, &columns.map_err(|error| failure(&error))?)?;
        let images = images_of(&table.undo.rows)?;
        let read = table.lock_rows(connection, &images, on_locked);
        waits
            .lock(&table.undo.name, &table.undo.rows, on_locked, read)
            .await?;
        let shortened = send(connection, set_lock_timeout(waits.timeout_while_holding())).await;
        shortened.map_err(|error| failure(&error))?;
    }
    Ok(())
}

/// Undoes a record inside the open transaction of `connection`.
pub(super) async fn undo(
    connection: &mut MySqlConnection,
    planner: &Planner,
    mut record: UndoRecord,
    forced: bool,
    waits: &mut RowWaits,
) -> Result<(), PhaseTwoError> {
    record
        .tables
        .sort_by(|a, b| (&a.schema, &a.name).cmp(&(&b.schema, &b.name)));
    let mut tables = Vec::with_capacity(record.tables.len());
    let mut steps = Vec::new();
    let mut mismatches = Vec::new();
    // For each table, the inserted rows that it no longer has.
    let mut all_vanished: Vec<Vec<RowImage>> = Vec::new();
    let mut columns = Vec::new();
    let mut of = None;
    for undo in record.tables {
        let name = (Arc::clone(&undo.schema), Arc::clone(&undo.name));
        // A table can have two consecutive parts in the record, one for updated rows and one for
        // the rest. Read its columns only once.
        if of.as_ref() != Some(&name) {
            columns = columns::read(connection, &name.0, &name.1)
                .await
                .map_err(|error| failure(&error))?;
            of = Some(name);
        }
        let mut table = CurrentTable::new(undo, &columns)?;
        let rows = std::mem::take(&mut table.undo.rows);
        let images = images_of(&rows)?;
        let on_locked = waits.on_locked();
        let read = table.lock_rows(connection, &images, on_locked);
        let mut found = waits.lock(&table.undo.name, &rows, on_locked, read).await?;
        let keys: Vec<_> = images
            .iter()
            .map(|image| table.undo.key_of(image))
            .collect();
        let has_more = added::hold_values(connection, &table, &columns, &rows).await?;
        let mut vanished = Vec::new();
        for (row, key) in rows.into_iter().zip(keys) {
            let current = found.remove(&key);
            let now = current.as_ref().map(|found| &found.image);
            let undo_target = UndoTarget::of(&table.undo.columns, &row, now, has_more, forced);
            let Some(UndoTarget { target, clean }) = undo_target else {
                vanished.extend(row.after.filter(|_| row.before.is_none() && !forced));
                continue;
            };
            if !forced && !clean {
                mismatches.push(steps.len());
            }
            steps.push(Step {
                table: tables.len(),
                row,
                current,
                target,
                parked: None,
                was: None,
            });
        }
        all_vanished.push(vanished);
        tables.push(table);
    }
    if !mismatches.is_empty() {
        return Err(report::stuck(&tables, &steps, &mismatches));
    }
    for (table, vanished) in tables.iter().zip(&all_vanished) {
        renamed::check(connection, table, vanished).await?;
    }
    read_references(connection, planner, &mut tables, &steps).await?;
    steps.sort_by_key(|step| std::cmp::Reverse(step.row.order));
    apply_all(connection, planner, &mut tables, steps, forced).await
}

/// Loads the incoming foreign keys of the tables in which the undo could trigger a foreign key
/// action. The rows are already locked, so no row can start to reference them through a key that is
/// added later.
async fn read_references(
    connection: &mut MySqlConnection,
    planner: &Planner,
    tables: &mut [CurrentTable],
    steps: &[Step],
) -> Result<(), PhaseTwoError> {
    let affected = steps
        .iter()
        .filter(|step| may_trigger_actions(&tables[step.table], step));
    let affected: BTreeSet<usize> = affected.map(|step| step.table).collect();
    let schemas = affected
        .iter()
        .map(|&table| Arc::clone(&tables[table].undo.schema));
    for schema in schemas.collect::<BTreeSet<Arc<str>>>() {
        let references = planner.references(connection, &schema).await;
        let references = references.map_err(|error| failure(&error))?;
        for &table in &affected {
            if tables[table].undo.schema == schema {
                tables[table].set_incoming(&references)?;
            }
        }
    }
    Ok(())
}

/// Whether restoring this row could trigger a foreign key action on other rows.
fn may_trigger_actions(table: &CurrentTable, step: &Step) -> bool {
    match (&step.current, &step.target) {
        (Some(_), None) => true,
        (Some(now), Some(target)) => table.changes_referenced(&now.image, target),
        (None, _) => false,
    }
}
