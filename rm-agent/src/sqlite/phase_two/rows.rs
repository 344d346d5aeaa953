//! Restores a branch's rows to their state before the branch.
//!
//! Every row is compared first. The rows are changed, in reverse order, only if all of them can be
//! undone. No other connection writes meanwhile.

use sqlx::{Row as _, SqliteConnection};

use super::{
    super::{
        AtPool,
        catalog::{SCHEMA, TableInfo},
        identity,
        rows::read_row,
    },
    PhaseTwoError,
    apply::{apply_all, suppress_triggers},
    failure,
    references::References,
    renamed, report,
};
use crate::at::{
    codec::{UndoRecord, UndoRow, UndoTable},
    image::RowImage,
    merge::UndoTarget,
    outdated::{self, ColumnStatus},
    sqlite::value,
    table::quote_qualified,
};

/// A table of the undo record, with its current definition.
pub(super) struct CurrentTable {
    pub(super) undo: UndoTable,
    /// The current definition, restricted to the columns of the images.
    pub(super) table: TableInfo,
    /// The table's name, qualified and quoted.
    pub(super) name: String,
    /// The table has columns that the images lack.
    pub(super) has_new_columns: bool,
}

/// The undo of one row.
pub(super) struct Step {
    pub(super) table: usize,
    pub(super) row: UndoRow,
    pub(super) current: Option<RowImage>,
    /// The row's state after the undo: its before image, plus the permitted changes of other
    /// writers.
    pub(super) target: Option<RowImage>,
}

/// Undoes a record inside the open transaction of `connection`.
pub(super) async fn undo(
    connection: &mut SqliteConnection,
    pool: &AtPool,
    record: UndoRecord,
    forced: bool,
) -> Result<(), PhaseTwoError> {
    let version = sqlx::query("PRAGMA schema_version")
        .fetch_one(&mut *connection)
        .await
        .and_then(|row| row.try_get_unchecked(0));
    let version: i64 = version.map_err(|error| failure(&error))?;
    let catalog = pool.catalog(connection, version).await;
    let catalog = catalog.map_err(|error| failure(&error))?;
    let mut tables = Vec::with_capacity(record.tables.len());
    let mut steps = Vec::new();
    let mut mismatches = Vec::new();
    for undo in record.tables {
        if !forced {
            let renamed = renamed::find(connection, &catalog, &undo).await?;
            let renamed = renamed.map(|name| format!("it seems to have been renamed to {name}"));
            if let Some(what) = renamed.or_else(|| identity::changed_trigger(&catalog, &undo)) {
                return Err(changed(&quote_qualified(SCHEMA, &undo.name), &what));
            }
        }
        let now = catalog.by_name(&undo.name).map(|now| &**now);
        let mut table = CurrentTable::new(now, undo)?;
        for row in std::mem::take(&mut table.undo.rows) {
            let current = table.current(connection, &row).await?;
            let has_more = table.has_new_columns;
            let undo_target = UndoTarget::of(
                &table.undo.columns,
                &row,
                current.as_ref(),
                has_more,
                forced,
            );
            let Some(UndoTarget { target, clean }) = undo_target else {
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
            });
        }
        tables.push(table);
    }
    if !mismatches.is_empty() {
        return Err(report::stuck(&tables, &steps, &mismatches));
    }
    steps.sort_by_key(|step| std::cmp::Reverse(step.row.order));
    let references = References::of(connection, &tables, &steps).await?;
    let suppressed = suppress_triggers(connection, &tables).await?;
    apply_all(connection, &tables, steps, forced).await?;
    suppressed.end(connection).await?;
    references.check(connection).await
}

impl CurrentTable {
    pub(super) fn new(now: Option<&TableInfo>, mut undo: UndoTable) -> Result<Self, PhaseTwoError> {
        let name = quote_qualified(SCHEMA, &undo.name);
        let now = now.ok_or_else(|| changed(&name, "the table no longer exists"))?;
        if undo.columns.iter().any(|c| c.type_oid != value::TYPE) {
            return Err(PhaseTwoError::stuck(
                "the undo record was written for another kind of database",
            ));
        }
        let position = |name: &str| now.columns.iter().position(|column| &*column.name == name);
        let is_new = |column: &super::super::catalog::Column| {
            let mut known = undo.columns.iter();
            !column.generated && known.all(|known| known.name != column.name)
        };
        let has_new = now.columns.iter().any(is_new);
        outdated::leave_out(&mut undo, has_new, |column| match position(&column.name) {
            Some(_) => ColumnStatus::AsBefore,
            None => ColumnStatus::Gone,
        })
        .map_err(|what| changed(&name, &what))?;
        let Some(positions) = undo
            .columns
            .iter()
            .map(|column| position(&column.name))
            .collect::<Option<Vec<usize>>>()
        else {
            return Err(changed(&name, "a column was dropped or renamed"));
        };
        let known = |position: &usize| positions.iter().position(|p| p == position);
        let key: Option<Vec<usize>> = now.key.iter().map(known).collect();
        if key.as_ref() != Some(&undo.key) {
            return Err(changed(&name, "its key changed"));
        }
        let (mut incoming, mut outgoing) = (Vec::new(), Vec::new());
        for reference in &now.outgoing {
            // Skip foreign keys on new columns, because the undo does not change those.
            let columns: Option<Vec<usize>> = reference.columns.iter().map(known).collect();
            if let Some(columns) = columns {
                let mut reference = reference.clone();
                reference.columns = columns;
                outgoing.push(reference);
            }
        }
        for reference in &now.incoming {
            let columns: Option<Vec<usize>> = reference.columns.iter().map(known).collect();
            let Some(columns) = columns else {
                return Err(changed(&name, "a foreign key references a new column"));
            };
            let mut reference = reference.clone();
            reference.columns = columns;
            incoming.push(reference);
        }
        let is_new = |(position, column): (usize, &super::super::catalog::Column)| {
            !column.generated && known(&position).is_none()
        };
        Ok(Self {
            has_new_columns: now.columns.iter().enumerate().any(is_new),
            table: now.with_columns(&positions, undo.key.clone(), incoming, outgoing),
            undo,
            name,
        })
    }

    /// Reads the current row that has this undo row's key.
    async fn current(
        &self,
        connection: &mut SqliteConnection,
        row: &UndoRow,
    ) -> Result<Option<RowImage>, PhaseTwoError> {
        let image = row.before.as_ref().or(row.after.as_ref());
        let image =
            image.ok_or_else(|| PhaseTwoError::stuck("the undo record has an empty row"))?;
        self.read(connection, image).await
    }

    /// Reads the current row that has this image's key.
    pub(super) async fn read(
        &self,
        connection: &mut SqliteConnection,
        image: &RowImage,
    ) -> Result<Option<RowImage>, PhaseTwoError> {
        let key = self.table.key_of(image);
        read_row(connection, &self.table, &key)
            .await
            .map_err(|error| failure(&error))
    }
}

fn changed(table: &str, what: &str) -> PhaseTwoError {
    PhaseTwoError::stuck(format!(
        "{table} changed since the branch ran ({what}), so its rows cannot be undone \
         automatically; restore them manually, then repair with accept"
    ))
}
