//! Tells whether the columns that were added since a branch inserted its rows hold anything that
//! their deletion would lose.

use sqlx::MySqlConnection;

use super::{
    super::{
        catalog::columns::{ColumnDefault, ColumnDescription},
        failure::is_caused_by_values,
        keys::RowKeys,
        session::send,
    },
    PhaseTwoError, failure,
    table::CurrentTable,
};
use crate::at::{codec::UndoRow, image::RowImage, mysql::quote};

/// Whether an inserted row, which must be locked, has another value than the default in a column
/// that its image lacks.
pub(super) async fn hold_values(
    connection: &mut MySqlConnection,
    table: &CurrentTable,
    columns: &[ColumnDescription],
    rows: &[UndoRow],
) -> Result<bool, PhaseTwoError> {
    let inserted = rows.iter().filter(|row| row.before.is_none());
    let inserted: Vec<&RowImage> = inserted.filter_map(|row| row.after.as_ref()).collect();
    if inserted.is_empty() || table.rest().is_empty() || table.has_unknown() {
        return Ok(table.has_unknown());
    }
    let is_added =
        |column: &&ColumnDescription| table.rest().iter().any(|added| added.name == column.name);
    let defaults: Vec<String> = columns.iter().filter(is_added).map(has_default).collect();
    let sql = format!(
        "SELECT 1 FROM {} WHERE {} AND NOT ({}) LIMIT 1",
        table.name,
        RowKeys::of(table.table(), &inserted).literal_condition(None),
        defaults.join(" AND "),
    );
    match send(connection, sql).await {
        // A default cannot be evaluated outside its table.
        Err(error) if is_caused_by_values(&error) => Ok(true),
        found => Ok(found.map_err(|error| failure(&error))?.is_some()),
    }
}

/// The condition that a column has what ALTER TABLE gave it.
fn has_default(column: &ColumnDescription) -> String {
    let name = quote(&column.name);
    let equals = |value: &str| format!("CAST({name} AS BINARY) <=> CAST(({value}) AS BINARY)");
    match &column.default {
        ColumnDefault::Null => equals("NULL"),
        ColumnDefault::Implicit => match &*column.data_type {
            "enum" => format!("{name} = 1"),
            "json" => equals("'null'"),
            "binary" => format!("TRIM(X'00' FROM {name}) = ''"),
            kind if ["char", "text", "binary", "blob"]
                .iter()
                .any(|end| kind.ends_with(end)) =>
            {
                equals("''")
            }
            _ => format!("{name} + 0 = 0"),
        },
        ColumnDefault::Constant => equals(&format!("DEFAULT({name})")),
        // It is unknown when the column was added, and such a time says nothing without its row.
        ColumnDefault::CurrentTime => "TRUE".to_owned(),
        ColumnDefault::Expression(sql) => equals(sql),
    }
}
