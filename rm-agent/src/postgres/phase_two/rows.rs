//! Restores a branch's rows to their state before the branch.
//!
//! Every row is first locked and compared. The rows are changed, in reverse order,
//! only if all of them can be undone.

use sqlx::PgConnection;

use super::{
    super::catalog::describe,
    PhaseTwoError,
    apply::{Failure, UndoStrategy, apply_all},
    constraints,
    lock::LockedRow,
    migration::UndoContext,
    report::{self, Mismatch},
    sets::{Change, Work},
    table::CurrentTable,
};
use crate::{
    at::{
        codec::{UndoRecord, UndoRow},
        image::RowImage,
        merge::UndoTarget,
    },
    engine::phase_two::{finish::BranchKey, row_waits::RowWaits},
};

/// One row that the undo must restore.
pub(super) struct Step {
    pub(super) table: usize,
    pub(super) row: UndoRow,
    pub(super) current: Option<RowImage>,
    /// The state to restore: the before image, merged with the permitted changes of other writers.
    pub(super) target: Option<RowImage>,
    /// A row that has replaced this one, with a key that is equal for the database but written
    /// differently (1.5 and 1.50).
    equal: Option<RowImage>,
    /// A hash of the columns that the images do not contain. The undo must not change them.
    pub(super) rest: Option<String>,
    /// The whole row as text, if it is temporarily deleted and the images lack some of its columns.
    pub(super) saved_row: Option<String>,
}

impl Step {
    pub(super) fn change(&self) -> Change<'_> {
        Change {
            now: self.current.as_ref(),
            wanted: self.target.as_ref(),
            rest: self.rest.as_deref(),
            saved_row: self.saved_row.as_deref(),
        }
    }
}

/// Merges the two steps of a key that was only written differently (5.0 became 5), which was
/// recorded as a delete and an insert. To the database the key is the same, so it is undone as one
/// update, and other rows may reference it throughout.
fn merge_respelled_keys(steps: &mut Vec<Step>) {
    let mut gone = Vec::new();
    for index in 0..steps.len() {
        let Some(equal) = steps[index].equal.take() else {
            continue;
        };
        let (table, target) = (steps[index].table, steps[index].target.clone());
        let came = steps.iter_mut().find(|step| {
            step.table == table && step.target.is_none() && step.current.as_ref() == Some(&equal)
        });
        if let (Some(came), Some(_)) = (came, &target) {
            came.target = target;
            gone.push(index);
        }
    }
    for index in gone.into_iter().rev() {
        steps.remove(index);
    }
}

/// Undoes a record inside the open transaction of `connection`. After [`Failure::Obstructed`],
/// another strategy may succeed in a new transaction.
pub(super) async fn undo(
    connection: &mut PgConnection,
    (key, mut record): (BranchKey, UndoRecord),
    undoing: UndoContext,
    strategy: UndoStrategy,
    waits: &mut RowWaits,
) -> Result<(), Failure> {
    record
        .tables
        .sort_by(|a, b| (&a.schema, &a.name).cmp(&(&b.schema, &b.name)));
    let mut tables = Vec::with_capacity(record.tables.len());
    for undo in record.tables {
        let now = describe(connection, &undo.schema, &undo.name).await?;
        let mut table = CurrentTable::new(undo, now.as_ref(), undoing)?;
        table.update_type_oids(connection).await?;
        tables.push(table);
    }
    let mut constraints = Vec::new();
    if undoing.without_triggers {
        tables.iter_mut().for_each(CurrentTable::ignore_cascades);
        constraints = constraints::disable_triggers(connection, &tables).await?;
    }
    let (mut found, forced) = (Found::default(), undoing.forced);
    for (number, table) in tables.iter_mut().enumerate() {
        found
            .add(connection, (number, table), forced, strategy, waits)
            .await?;
    }
    let Found {
        mut steps,
        mismatches,
        gone,
    } = found;
    if !mismatches.is_empty() {
        // The rows may differ because of a migration that has just committed. Then fail here, so
        // that the next attempt reports the migration instead of a dirty write.
        for table in &tables {
            table.check_guard(connection).await?;
        }
        let stuck = report::stuck(connection, &tables, &steps, &mismatches).await;
        return Err(stuck.into());
    }
    merge_respelled_keys(&mut steps);
    steps.sort_by_key(|step| std::cmp::Reverse(step.row.order));
    for (number, table) in tables.iter().enumerate() {
        let mut own = steps.iter().filter(|step| step.table == number);
        if own.all(|step| Work::of(&table.undo, &step.change()).is_none()) {
            table.check_guard(connection).await?;
        }
    }
    let checks = constraints::checks(&constraints, &tables, &steps)?;
    apply_all(
        connection,
        &mut tables,
        steps,
        &record.ends,
        forced,
        strategy,
    )
    .await?;
    for check in checks {
        check.run(connection).await?;
    }
    for (table, rows) in gone {
        tracing::warn!(
            xid = %key.xid,
            branch = key.branch,
            table = tables[table].name,
            rows,
            "rows that the branch inserted were already gone when it was undone; whatever removed \
             them, such as a job worker, may have acted on them"
        );
    }
    Ok(())
}

/// The result of comparing the locked rows with the undo record.
#[derive(Default)]
struct Found {
    steps: Vec<Step>,
    mismatches: Vec<Mismatch>,
    /// Tables from which other writers have deleted rows that the branch inserted, with the count.
    gone: Vec<(usize, usize)>,
}

impl Found {
    /// Locks the rows of one table, and compares them with the record.
    async fn add(
        &mut self,
        connection: &mut PgConnection,
        (number, table): (usize, &mut CurrentTable),
        forced: bool,
        strategy: UndoStrategy,
        waits: &mut RowWaits,
    ) -> Result<(), PhaseTwoError> {
        let mut rows = std::mem::take(&mut table.undo.rows);
        // A row without a net change matters only when intermediate states are replayed, where it
        // may have to free a unique value for another row.
        rows.retain(|row| row.before != row.after || strategy == UndoStrategy::Replay);
        let found = table.lock(connection, &rows, waits).await?;
        let absent = rows.iter().zip(&found);
        let absent =
            absent.filter(|(row, found)| found.current.is_none() && row.before != row.after);
        let absent: Vec<&UndoRow> = absent.map(|(row, _)| row).collect();
        if !forced && !absent.is_empty() {
            table.check_partitions()?;
        }
        if !forced && absent.iter().any(|row| row.after.is_none()) {
            table.check_backfill(connection).await?;
        }
        let gone = absent.iter().filter(|row| row.before.is_none()).count();
        self.gone.extend((gone > 0).then_some((number, gone)));
        for (row, found) in rows.into_iter().zip(found) {
            let LockedRow {
                current,
                has_new_values,
                equal,
                rest,
            } = found;
            let undo_target = if row.before == row.after {
                // The row has no net change, and is replayed only so that it does not conflict with
                // other rows' intermediate states.
                (current == row.after).then(|| UndoTarget {
                    target: row.before.clone(),
                    clean: true,
                })
            } else {
                let columns = &table.undo.columns;
                let undo_target =
                    UndoTarget::of(columns, &row, current.as_ref(), has_new_values, forced);
                undo_target.map(|undo_target| UndoTarget {
                    clean: undo_target.clean && !has_new_values,
                    ..undo_target
                })
            };
            let Some(UndoTarget { target, clean }) = undo_target else {
                continue;
            };
            if !forced && !clean {
                self.mismatches.push(Mismatch {
                    step: self.steps.len(),
                    has_new_values,
                });
            }
            if target.is_none() || row.history.is_some() && strategy == UndoStrategy::Replay {
                table.read_cascades(connection).await?;
            }
            self.steps.push(Step {
                table: number,
                row,
                current,
                target,
                equal,
                rest,
                saved_row: None,
            });
        }
        Ok(())
    }
}
