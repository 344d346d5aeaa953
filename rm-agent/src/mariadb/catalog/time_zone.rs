//! Finds the tables that only a session in UTC can change exactly.
//!
//! The server converts a TIMESTAMP to the session's time zone to compare it or to compute with it.
//! So a key from a row image, which is in UTC, selects another row in another zone. And an undo, which
//! runs in UTC, computes a generated column or a CHECK constraint differently than the branch did.

use sqlx::MySqlConnection;

use super::{
    columns::{ColumnDescription, Generated},
    query, required,
};
use crate::at::{
    mysql::types::is_timestamp,
    table::{Table, is_same_column},
};

/// Names the part of the table that depends on the time zone, if there is one.
pub(super) async fn dependent_part(
    connection: &mut MySqlConnection,
    table: &Table,
    columns: &[ColumnDescription],
) -> Result<Option<String>, sqlx::Error> {
    let mut key = table.key.iter().map(|&position| &table.columns[position]);
    if let Some(column) = key.find(|column| is_timestamp(&column.type_name)) {
        return Ok(Some(format!(
            "its primary key has the TIMESTAMP column {}",
            column.name
        )));
    }
    let timestamps = columns.iter().filter(|c| is_timestamp(&c.signature));
    let timestamps: Vec<&str> = timestamps.map(|column| &*column.name).collect();
    let mut dependent = timestamps.clone();
    let indexed = query(
        "SELECT COLUMN_NAME, /*M!''*//*!80000 EXPRESSION*/, INDEX_NAME
         FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = ? AND TABLE_NAME = ?",
    )
    .bind(&*table.schema)
    .bind(&*table.name)
    .fetch_all(&mut *connection)
    .await?;
    let names = indexed.iter().map(|part| required(part, 0));
    let names = names.collect::<Result<Vec<_>, _>>()?;
    // A generated column can refer only to generated columns that precede it.
    for column in columns.iter().filter(|column| column.generated.is_some()) {
        if !is_timestamp(&column.signature) && !uses_value(&column.expression, &dependent) {
            continue;
        }
        let is_indexed = names.iter().any(|name| is_same_column(name, &column.name));
        if is_indexed || column.generated == Some(Generated::Stored) {
            return Ok(Some(format!(
                "its generated column {} depends on the time zone",
                column.name
            )));
        }
        dependent.push(&column.name);
    }
    for part in &indexed {
        if uses_value(&required(part, 1)?, &dependent) {
            let index = required(part, 2)?;
            return Ok(Some(format!("its index {index} depends on the time zone")));
        }
    }
    let checks = query(
        "SELECT CONSTRAINT_NAME, CHECK_CLAUSE FROM information_schema.CHECK_CONSTRAINTS
         /*!80000 JOIN information_schema.TABLE_CONSTRAINTS USING (CONSTRAINT_SCHEMA, CONSTRAINT_NAME)*/
         WHERE /*M!CONSTRAINT_SCHEMA*//*!80000 TABLE_SCHEMA*/ = ? AND TABLE_NAME = ?",
    )
    .bind(&*table.schema)
    .bind(&*table.name)
    .fetch_all(connection)
    .await?;
    for check in &checks {
        let clause = without_comparisons(&required(check, 1)?, &timestamps);
        if uses_value(&clause, &dependent) {
            let name = required(check, 0)?;
            return Ok(Some(format!(
                "its constraint {name} depends on the time zone"
            )));
        }
    }
    Ok(None)
}

/// Removes the comparisons of one TIMESTAMP column with another, which every zone orders alike.
fn without_comparisons(clause: &str, timestamps: &[&str]) -> String {
    let mut clause = clause.replace('"', "`");
    for one in timestamps {
        for other in timestamps {
            for operator in ["<", "<=", "=", "<>", ">=", ">"] {
                clause = clause.replace(&format!("`{one}` {operator} `{other}`"), "");
            }
        }
    }
    clause
}

/// Whether an expression from the catalog converts Unix time, or uses one of these columns other than
/// to test it for NULL. How the catalog quotes names depends on the session.
fn uses_value(expression: &str, columns: &[&str]) -> bool {
    let expression = expression.to_lowercase();
    if expression.contains("from_unixtime(") || expression.contains("unix_timestamp(") {
        return true;
    }
    let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
    columns.iter().any(|column| {
        let name = column.to_lowercase();
        expression.match_indices(&name).any(|(start, _)| {
            let (before, after) = (&expression[..start], &expression[start + name.len()..]);
            let test = after.trim_start_matches(['`', '"']);
            !before.ends_with(is_in_name)
                && !after.starts_with(is_in_name)
                && !test.starts_with(" is null")
                && !test.starts_with(" is not null")
        })
    })
}
