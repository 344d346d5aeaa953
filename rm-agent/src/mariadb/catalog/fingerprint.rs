//! Reads a text that changes with a table's definition. That is much cheaper than reading a
//! [`TableInfo`](super::TableInfo).

use std::{collections::HashMap, sync::Arc};

use futures_util::TryStreamExt as _;
use sqlx::{AssertSqlSafe, Either, Executor as _, MySqlConnection};

use super::required;
use crate::{
    at::{mysql::quote_qualified, table::Table},
    mariadb::{codes, error_number, record::hex},
};

/// Covers a table's columns, indexes, constraints, own foreign keys, engine and triggers. It is empty
/// if the table does not exist.
pub(in crate::mariadb) type Fingerprint = Arc<str>;

/// Fingerprints by the names of their tables.
pub(in crate::mariadb) type Fingerprints = HashMap<Arc<str>, Fingerprint>;

/// Reads the fingerprints of one schema's tables in one round trip. The result has at least the first
/// table, and ends at one that is missing.
pub(in crate::mariadb) async fn read(
    connection: &mut MySqlConnection,
    tables: &[Arc<Table>],
) -> Result<Fingerprints, sqlx::Error> {
    let message: Vec<String> = tables.iter().map(|table| statements(table)).collect();
    let found = fetch(connection, message.join("; ")).await?;
    if found.is_empty() {
        return Err(sqlx::Error::RowNotFound);
    }
    let names = tables.iter().map(|table| Arc::clone(&table.name));
    Ok(names.zip(found).collect())
}

/// Reads a fingerprint that also covers what can change without DDL on the table: the user's
/// privileges on its columns, and the column names of the tables that it references.
pub(in crate::mariadb) async fn read_extended(
    connection: &mut MySqlConnection,
    table: &Table,
) -> Result<Fingerprint, sqlx::Error> {
    let parents = table.outgoing.iter().map(|key| (&key.schema, &key.table));
    let mut message = statements(table);
    for (schema, name) in parents.chain([(&table.schema, &table.name)]) {
        message += &format!(
            " UNION ALL SELECT CAST(COLUMN_NAME AS BINARY), CAST(PRIVILEGES AS BINARY) \
             FROM information_schema.COLUMNS \
             WHERE TABLE_SCHEMA = _utf8mb4 {} AND TABLE_NAME = _utf8mb4 {}",
            hex(schema.as_bytes()),
            hex(name.as_bytes()),
        );
    }
    Ok(fetch(connection, message).await?.pop().unwrap_or_default())
}

/// The two statements whose results make up a fingerprint.
fn statements(table: &Table) -> String {
    format!(
        "SHOW CREATE TABLE {}; \
         SELECT TRIGGER_NAME, EVENT_MANIPULATION FROM information_schema.TRIGGERS \
         WHERE EVENT_OBJECT_SCHEMA = _utf8mb4 {} AND EVENT_OBJECT_TABLE = _utf8mb4 {}",
        quote_qualified(&table.schema, &table.name),
        hex(table.schema.as_bytes()),
        hex(table.name.as_bytes()),
    )
}

/// Returns a fingerprint for each pair of statements, up to the first whose table is missing.
async fn fetch(
    connection: &mut MySqlConnection,
    message: String,
) -> Result<Vec<Fingerprint>, sqlx::Error> {
    let mut steps = connection.fetch_many(sqlx::raw_sql(AssertSqlSafe(message)));
    let (mut results, mut text) = (Vec::new(), String::new());
    loop {
        match steps.try_next().await {
            Ok(Some(Either::Right(row))) => {
                text += &format!("{} {} ", required(&row, 0)?, required(&row, 1)?);
            }
            Ok(Some(Either::Left(_))) => results.push(std::mem::take(&mut text)),
            Ok(None) => break,
            Err(error) if error_number(&error) == Some(codes::NO_SUCH_TABLE) => {
                results.extend([String::new(), String::new()]);
                break;
            }
            Err(error) => return Err(error),
        }
    }
    let pairs = results.as_chunks().0.iter();
    Ok(pairs
        .map(|[definition, rest]| (without_next_key(definition) + rest).into())
        .collect())
}

/// Removes the table option that changes with every INSERT.
fn without_next_key(definition: &str) -> String {
    let start = definition.rfind("\n) ENGINE=").unwrap_or(definition.len());
    let (columns, options) = definition.split_at(start);
    let options = options
        .split_inclusive(' ')
        .filter(|word| !word.starts_with("AUTO_INCREMENT="));
    [columns].into_iter().chain(options).collect()
}
