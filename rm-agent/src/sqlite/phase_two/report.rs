//! Reports dirty writes to the operator: how the rows differ from their after images, and how to
//! repair them.

use super::{
    PhaseTwoError,
    rows::{CurrentTable, Step},
};
use crate::{
    at::{image::RowImage, sqlite::value::Datum, table::quote},
    engine::phase_two::report::{Report, ReportValue, Row, Table},
};

fn report_table(table: &CurrentTable) -> Table<'_> {
    Table {
        name: &table.name,
        undo: &table.undo,
        quote,
        is_hidden: |_| false,
        overriding: "",
        or_abort: " OR ABORT",
        has_more: table.has_new_columns,
        set_on_update: Vec::new(),
    }
}

/// Builds the error that describes the steps at `mismatches`. Its repair statement covers all rows
/// of the branch.
pub(super) fn stuck(
    tables: &[CurrentTable],
    steps: &[Step],
    mismatches: &[usize],
) -> PhaseTwoError {
    let mut report = Report::default();
    for &mismatch in mismatches {
        let step = &steps[mismatch];
        let table = &tables[step.table];
        let images = [&step.row.before, &step.row.after, &step.current];
        let rows = images.map(|image| read(table, image.as_ref()));
        let notes: &[&str] = if table.has_new_columns && step.row.before.is_none() {
            &["columns added since the branch ran may hold values that would be lost"]
        } else {
            &[]
        };
        if !report.describe(
            &report_table(table),
            rows.each_ref().map(Option::as_ref),
            notes,
        ) {
            break;
        }
    }
    let mut in_order = Vec::from_iter(steps.iter().enumerate());
    in_order.sort_by_key(|(_, step)| std::cmp::Reverse(step.row.order));
    for (position, step) in in_order {
        let table = &tables[step.table];
        let images = (mismatches.contains(&position))
            .then(|| [&step.row.before, &step.row.after].map(|it| read(table, it.as_ref())));
        let [before, now] = [&step.target, &step.current].map(|image| read(table, image.as_ref()));
        if !report.repair(
            &report_table(table),
            [before.as_ref(), now.as_ref()],
            images,
        ) {
            report.drop_repair();
            break;
        }
    }
    report.stuck(mismatches.len())
}

fn read(table: &CurrentTable, image: Option<&RowImage>) -> Option<Row> {
    let values = table.undo.columns.iter().zip(&image?.values);
    let reported = values.map(|(column, value)| {
        let literal = Datum::decode(value).map_or_else(|| "?".to_owned(), Datum::literal);
        ReportValue {
            shown: literal.clone(),
            condition: format!("{} IS {literal} COLLATE BINARY", quote(&column.name)),
            is_number: matches!(
                Datum::decode(value),
                Some(Datum::Integer(_) | Datum::Real(_))
            ),
            literal,
        }
    });
    Some(reported.collect())
}
