//! Detects that a table was renamed, and that another one has taken its name.
//!
//! A row that the branch inserted and that is gone needs no undo, unless it has left with its table. The
//! server gives tables no identity that survives ALTER TABLE, so the undo looks for the row itself.

use std::collections::BTreeMap;

use sqlx::{MySqlConnection, mysql::MySqlArguments};

use super::{
    super::{
        Statement,
        catalog::{query, required},
        images,
        keys::RowKeys,
        run::read_images,
    },
    PhaseTwoError, failure,
    table::{CurrentTable, ROWS_PER_READ, changed},
};
use crate::at::{
    image::RowImage,
    mysql::{quote_qualified, types::Class},
    table::Table,
};

/// Fails if rows that the branch inserted, and that `table` now lacks, are in another table of the
/// schema with the same columns. The original table was then renamed.
pub(super) async fn check(
    connection: &mut MySqlConnection,
    table: &CurrentTable,
    vanished: &[RowImage],
) -> Result<(), PhaseTwoError> {
    if vanished.is_empty() {
        return Ok(());
    }
    let mut recorded = table.table().clone();
    recorded.columns.truncate(table.undo.columns.len());
    let found = table_with_rows(connection, &recorded, vanished).await;
    match found.map_err(|error| failure(&error))? {
        Some(other) => {
            let what = format!("a row that the branch inserted is now in {other} instead");
            Err(changed(&table.name, &what))
        }
        None => Ok(()),
    }
}

async fn table_with_rows(
    connection: &mut MySqlConnection,
    table: &Table,
    rows: &[RowImage],
) -> Result<Option<String>, sqlx::Error> {
    for other in similar_tables(connection, table).await? {
        let other = quote_qualified(&table.schema, &other);
        for rows in rows.chunks(ROWS_PER_READ) {
            let keys = RowKeys::of(table, rows);
            let mut arguments = MySqlArguments::default();
            keys.bind(&mut arguments)?;
            let (outputs, condition) = (images::outputs(table).join(", "), keys.condition(None));
            let sql = format!("SELECT {outputs} FROM {other} WHERE {condition}");
            let found = read_images(connection, Statement::own(sql, arguments), table).await?;
            if found.iter().any(|row| rows.contains(row)) {
                return Ok(Some(other));
            }
        }
    }
    Ok(None)
}

/// The schema's other readable tables that have all of these columns and the same key.
async fn similar_tables(
    connection: &mut MySqlConnection,
    table: &Table,
) -> Result<Vec<String>, sqlx::Error> {
    let columns = query(
        "SELECT TABLE_NAME, COLUMN_NAME, COLUMN_KEY FROM information_schema.COLUMNS
         WHERE TABLE_SCHEMA = ? AND PRIVILEGES LIKE '%select%'",
    );
    let mut tables: BTreeMap<String, BTreeMap<String, bool>> = BTreeMap::new();
    for row in &columns.bind(&*table.schema).fetch_all(connection).await? {
        let of_table = tables.entry(required(row, 0)?).or_default();
        of_table.insert(required(row, 1)?, required(row, 2)? == "PRI");
    }
    tables.remove(&*table.name);
    tables.retain(|_, has| {
        table.columns.iter().enumerate().all(|(position, column)| {
            column.type_oid == Class::Weight as u32
                || has.get(&*column.name) == Some(&table.key.contains(&position))
        })
    });
    Ok(tables.into_keys().collect())
}
