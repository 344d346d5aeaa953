//! Reports dirty writes to the operator: how the rows differ from their after images, and how to
//! repair them.

use super::{PhaseTwoError, rows::Step, table::CurrentTable};
use crate::{
    at::{
        codec::UndoColumn,
        image::{RowImage, Value},
        mysql::{quote, types::Class},
    },
    engine::phase_two::report::{LOST, Report, ReportValue, Row, Table},
};

fn report_table(table: &CurrentTable) -> Table<'_> {
    Table {
        name: &table.name,
        undo: &table.undo,
        quote,
        is_hidden: |column| column.type_oid == Class::Weight as u32,
        overriding: "",
        or_abort: "",
        has_more: table.has_more(),
        set_on_update: table.set_on_update().collect(),
    }
}

/// Builds the error that describes the dirty writes to the rows at the positions `mismatches`. Its
/// repair statement covers all rows of the branch.
pub(super) fn stuck(
    tables: &[CurrentTable],
    steps: &[Step],
    mismatches: &[usize],
) -> PhaseTwoError {
    let mut report = Report::default();
    for &mismatch in mismatches {
        let step = &steps[mismatch];
        let table = &tables[step.table];
        let before = read(table, step.row.before.as_ref());
        let after = read(table, step.row.after.as_ref());
        let now = read(table, step.current.as_ref().map(|found| &found.image));
        let mut notes = Vec::new();
        if table.is_lost(step) {
            notes.push(LOST);
        }
        if table.has_more() && before.is_none() {
            notes.push("columns added since the branch ran may hold values that would be lost");
        }
        let rows = [before.as_ref(), after.as_ref(), now.as_ref()];
        if !report.describe(&report_table(table), rows, &notes) {
            break;
        }
    }
    let mut in_order = Vec::from_iter(steps.iter().enumerate());
    in_order.sort_by_key(|(_, step)| std::cmp::Reverse(step.row.order));
    for (position, step) in in_order {
        let table = &tables[step.table];
        let images = (mismatches.contains(&position))
            .then(|| [&step.row.before, &step.row.after].map(|it| read(table, it.as_ref())));
        let before = read(table, step.target.as_ref());
        let now = read(table, step.current.as_ref().map(|found| &found.image));
        if table.is_lost(step)
            || !report.repair(
                &report_table(table),
                [before.as_ref(), now.as_ref()],
                images,
            )
        {
            report.drop_repair();
            break;
        }
    }
    report.stuck(mismatches.len())
}

fn read(table: &CurrentTable, image: Option<&RowImage>) -> Option<Row> {
    let columns = table.undo.columns.iter();
    let values = columns.zip(&image?.values);
    let reported = values.map(|(column, value)| ReportValue {
        shown: shown(value),
        literal: literal(column.type_oid, value),
        condition: condition(column, value),
        is_number: value.is_some() && is_number(column.type_oid),
    });
    Some(reported.collect())
}

/// Reads the column as an image does, which is exact and independent of the session.
fn condition(column: &UndoColumn, value: &Value) -> String {
    let class = Class::from_number(column.type_oid).unwrap_or(Class::Bytes);
    let signature = column.text_type.as_deref().unwrap_or_default();
    let output = class.output(&quote(&column.name), signature);
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b" +-.:".contains(byte);
    match value {
        None => format!("{output} IS NULL"),
        Some(bytes) if !bytes.is_empty() && bytes.iter().all(is_plain) => {
            format!("{output} = '{}'", shown(value))
        }
        Some(bytes) => format!("{output} = X'{}'", hex::encode(bytes)),
    }
}

fn shown(value: &Value) -> String {
    match value {
        None => "NULL".to_owned(),
        Some(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
            _ => format!("0x{}", hex::encode(bytes)),
        },
    }
}

fn is_number(type_oid: u32) -> bool {
    matches!(
        Class::from_number(type_oid),
        Some(Class::Signed | Class::Unsigned | Class::Number | Class::Decimal | Class::Float)
    )
}

fn literal(type_oid: u32, value: &Value) -> String {
    let Some(bytes) = value else {
        return "NULL".to_owned();
    };
    match (Class::from_number(type_oid), std::str::from_utf8(bytes)) {
        (_, Ok(text)) if is_number(type_oid) => text.to_owned(),
        (Some(Class::Temporal | Class::Literal), Ok(text)) => format!("'{text}'"),
        _ => format!("X'{}'", hex::encode(bytes)),
    }
}
