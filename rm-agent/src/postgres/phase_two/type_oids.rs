//! Updates the type oids inside recorded values, after a move by dump or logical replication.
//!
//! The binary form of an array contains the oid of its element type, and that of a composite value
//! the oids of its attributes' types. User-defined types have other oids in a copy, so equal values
//! would have different bytes. The server ignores such oids when it receives a value, and sends the
//! value back with its own. That works at any depth, without a parser for each binary form.

use sqlx::{Executor as _, PgConnection, Row as _};

use super::{
    super::values::{Bound, is_rejected_value},
    table::CurrentTable,
};
use crate::{
    at::{
        codec::{UndoColumn, UndoRow},
        image::{RowImage, Value, split_record},
    },
    limits::UNDO_STATEMENT_ROWS,
};

impl CurrentTable {
    /// Gives the recorded values the bytes that they have in this database. Sends no query unless
    /// the table is a copy.
    pub(super) async fn update_type_oids(
        &mut self,
        connection: &mut PgConnection,
    ) -> Result<(), sqlx::Error> {
        for &position in &self.migrated.with_old_oids {
            let column = &self.undo.columns[position];
            let mut values = values_at(&mut self.undo.rows, position);
            for chunk in values.chunks_mut(UNDO_STATEMENT_ROWS) {
                echo(connection, column, chunk).await?;
            }
        }
        Ok(())
    }
}

/// A column's values in all images of the rows, without NULLs.
fn values_at(rows: &mut [UndoRow], position: usize) -> Vec<&mut Value> {
    let mut images: Vec<&mut RowImage> = Vec::new();
    for row in rows {
        images.extend(row.before.as_mut());
        images.extend(row.after.as_mut());
        if let Some(history) = &mut row.history {
            images.extend(
                history
                    .states
                    .iter_mut()
                    .filter_map(|state| state.image.as_mut()),
            );
        }
    }
    let values = images.into_iter().map(|image| &mut image.values[position]);
    values.filter(|value| value.is_some()).collect()
}

/// Replaces the values with what the server sends back for them. If the server rejects a value, all
/// stay as they are, because the undo may never have to write that value.
async fn echo(
    connection: &mut PgConnection,
    column: &UndoColumn,
    values: &mut [&mut Value],
) -> Result<(), sqlx::Error> {
    let mut bound = Bound::default();
    let parameters: Vec<String> = values
        .iter()
        .map(|value| bound.add(column, value))
        .collect();
    let sql = format!("SELECT ROW({})", parameters.join(", "));
    connection.execute("SAVEPOINT accede_echo").await?;
    let rows = match bound.fetch(connection, sql).await {
        Err(error) if is_rejected_value(&error) => {
            connection.execute("ROLLBACK TO accede_echo").await?;
            Vec::new()
        }
        result => result?,
    };
    connection.execute("RELEASE accede_echo").await?;
    if let Some(row) = rows.first() {
        let record = row.try_get_raw(0)?;
        let fields = split_record(record.as_bytes().map_err(sqlx::Error::Decode)?);
        for (value, (_, echoed)) in values.iter_mut().zip(fields.unwrap_or_default()) {
            **value = echoed;
        }
    }
    Ok(())
}
