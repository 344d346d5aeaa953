//! Reports dirty writes to the operator: how the rows differ from their after images, and how to
//! repair them.

use std::collections::HashMap;

use sqlx::{PgConnection, Row as _};

use super::{PhaseTwoError, rows::Step, table::CurrentTable};
use crate::{
    at::{image::RowImage, table::quote},
    engine::phase_two::report::{LOST, Report, ReportValue, Row, Table},
    postgres::values::Bound,
};

/// The OIDs of `bigint`, `smallint`, `integer`, `real`, `double precision` and `numeric`.
const NUMBER_TYPES: [u32; 6] = [20, 21, 23, 700, 701, 1700];

/// A row that differs from its after image.
pub(super) struct Mismatch {
    pub(super) step: usize,
    /// Columns that were added later hold values, which a delete would lose, or which may derive
    /// from the branch's.
    pub(super) has_new_values: bool,
}

fn report_table(table: &CurrentTable) -> Table<'_> {
    Table {
        name: &table.name,
        undo: &table.undo,
        quote,
        is_hidden: |_| false,
        overriding: " OVERRIDING SYSTEM VALUE",
        or_abort: "",
        has_more: table.unrecorded().next().is_some(),
        set_on_update: Vec::new(),
    }
}

/// Builds the error for these mismatches, with a statement that repairs all rows of the branch. The
/// branch is stuck even if the mismatches cannot be described.
pub(super) async fn stuck(
    connection: &mut PgConnection,
    tables: &[CurrentTable],
    steps: &[Step],
    mismatches: &[Mismatch],
) -> PhaseTwoError {
    let mut report = Report::default();
    match fill(&mut report, connection, tables, steps, mismatches).await {
        Ok(()) => {}
        // The next attempt will describe the mismatches.
        Err(outage @ PhaseTwoError::Unavailable { .. }) => return outage,
        Err(error) => report.give_up(&error),
    }
    report.stuck(mismatches.len())
}

async fn fill(
    report: &mut Report,
    connection: &mut PgConnection,
    tables: &[CurrentTable],
    steps: &[Step],
    mismatches: &[Mismatch],
) -> Result<(), PhaseTwoError> {
    let mut images = HashMap::new();
    for mismatch in mismatches {
        let step = &steps[mismatch.step];
        let table = &tables[step.table];
        let before = read(connection, table, step.row.before.as_ref()).await?;
        let after = read(connection, table, step.row.after.as_ref()).await?;
        let now = read(connection, table, step.current.as_ref()).await?;
        let rows = [before.as_ref(), after.as_ref(), now.as_ref()];
        let mut notes = Vec::new();
        if table.is_lost(step) {
            notes.push(LOST);
        }
        if mismatch.has_new_values {
            notes.push(match step.target {
                None => "columns added since the branch ran hold values that would be lost",
                Some(_) => {
                    "columns added since the branch ran hold values that may derive from the \
                     branch's; apply leaves them as they are"
                }
            });
        }
        if !report.describe(&report_table(table), rows, &notes) {
            break;
        }
        images.insert(mismatch.step, [before, after]);
    }
    let mut in_order = Vec::from_iter(steps.iter().enumerate());
    in_order.sort_by_key(|(_, step)| std::cmp::Reverse(step.row.order));
    for (position, step) in in_order {
        let table = &tables[step.table];
        let before = read(connection, table, step.target.as_ref()).await?;
        let now = read(connection, table, step.current.as_ref()).await?;
        let (rows, images) = ([before.as_ref(), now.as_ref()], images.remove(&position));
        if table.is_lost(step) || !report.repair(&report_table(table), rows, images) {
            report.drop_repair();
            break;
        }
    }
    Ok(())
}

/// Has the database convert an image's values to text.
async fn read(
    connection: &mut PgConnection,
    table: &CurrentTable,
    image: Option<&RowImage>,
) -> Result<Option<Row>, PhaseTwoError> {
    let Some(image) = image else { return Ok(None) };
    let mut bound = Bound::default();
    let values = table.undo.columns.iter().zip(&image.values);
    let list: Vec<String> = values
        .map(|(column, value)| format!("{}::text", bound.add_stored(column, value)))
        .collect();
    let sql = format!("SELECT ARRAY[{}]", list.join(", "));
    let rows = bound.fetch(connection, sql).await?;
    let texts: Vec<Option<String>> = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
    let reported = texts
        .into_iter()
        .zip(&table.type_names)
        .zip(&table.undo.columns)
        .map(|((text, name), column)| {
            let literal = match &text {
                None => "NULL".to_owned(),
                Some(text) => format!("'{}'::{name}", text.replace('\'', "''")),
            };
            // Some types have no equality. The operator's session converts both sides to text, so
            // its time zone and other settings do not matter.
            let name = quote(&column.name);
            let condition = match &text {
                None => format!("{name}::text IS NULL"),
                Some(_) => format!("{name}::text = {literal}::text COLLATE \"C\""),
            };
            let is_number = text.is_some() && NUMBER_TYPES.contains(&column.type_oid);
            let shown = text.unwrap_or_else(|| "NULL".to_owned());
            ReportValue {
                shown,
                literal,
                condition,
                is_number,
            }
        });
    Ok(Some(reported.collect()))
}
