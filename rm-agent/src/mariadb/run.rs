//! Runs a branch's writes and captures their row images.

use std::collections::BTreeMap;

use sqlx::{MySqlConnection, mysql::MySqlArguments};

use super::{
    AtPool, Branch, Statement, Step, codes, error_number, failure::is_caused_by_values, images,
    keys::RowKeys, plan::WritePlan,
};
use crate::{
    at::{
        codec::UndoRecord,
        image::{RowImage, Value},
        table::Table,
    },
    engine::transaction::missed::NamedRows,
    error::Error,
};

/// Runs a query, and reads each row as an image.
pub(super) async fn read_images(
    connection: &mut MySqlConnection,
    statement: Statement,
    table: &Table,
) -> Result<Vec<RowImage>, sqlx::Error> {
    let mut found = Vec::new();
    statement
        .run(connection, false, |row| {
            found.push(images::image(row, 0, table)?);
            Ok(())
        })
        .await?;
    Ok(found)
}

pub(super) fn row_error(table: &Table, reason: &str) -> sqlx::Error {
    Error::Row {
        table: table.display_name(),
        reason: reason.to_owned(),
    }
    .into()
}

/// What a write statement has done so far.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The database has changed rows, so an error from now on leaves changes that are not recorded.
    pub(super) wrote: bool,
    /// The rows that the statement matched or, for an insert, that it inserted or changed.
    pub(super) found: NamedRows,
}

/// Runs a write and records what it changed.
pub(super) async fn write(
    pool: &AtPool,
    connection: &mut MySqlConnection,
    statement: &Statement,
    plan: &WritePlan,
    branch: &mut Branch,
    progress: &mut Progress,
) -> Result<Vec<Step>, sqlx::Error> {
    pool.open_records().note_write(&plan.table().name);
    let mark = branch.changes.mark();
    let mut done = match plan {
        WritePlan::Change(plan) => plan.run(connection, statement, branch, progress).await,
        WritePlan::Insert(plan) => plan.run(connection, statement, branch, progress).await,
    };
    // A redefined view also explains rows that were not found after the write.
    if let (Some(view), true) = (plan.view(), progress.wrote) {
        done = view.check_unchanged(pool).await.and(done);
    }
    let done = done.and_then(|steps| {
        Ok(branch
            .changes
            .end_statement()
            .map(|()| steps)
            .map_err(Error::from)?)
    });
    if done.is_err() {
        branch.changes.roll_back_to_mark(mark);
    }
    branch.changes.release(1);
    if progress.wrote {
        branch.own.assumed.extend(plan.assumed());
    }
    if done.as_ref().is_err_and(may_be_from_old_definition) {
        Box::pin(pool.check_definitions(plan.assumed(), &UndoRecord::default())).await?;
    }
    done
}

/// Whether the agent's own queries may have caused an error, because they do not fit the table.
fn may_be_from_old_definition(error: &sqlx::Error) -> bool {
    match error_number(error) {
        Some(codes::DUP_ENTRY) => false,
        Some(_) => is_caused_by_values(error),
        None => {
            matches!(error, sqlx::Error::Encode(_))
                || matches!(
                    Error::from_sqlx(error),
                    Some(Error::Row { .. } | Error::RowsMoved { .. })
                )
        }
    }
}

/// The values of a row's key.
pub(super) fn key(table: &Table, row: &RowImage) -> Vec<Value> {
    table.key.iter().map(|&p| row.values[p].clone()).collect()
}

/// Reads rows that are locked already, by the keys of these images.
pub(super) async fn read_by_key(
    connection: &mut MySqlConnection,
    table: &Table,
    rows: &[RowImage],
) -> Result<BTreeMap<Vec<Value>, RowImage>, sqlx::Error> {
    let keys = RowKeys::of(table, rows);
    let mut arguments = MySqlArguments::default();
    keys.bind(&mut arguments)?;
    let sql = super::plan::read_by_key_sql(table, &keys.condition(None));
    let reading = Statement::own(sql, arguments);
    let found = read_images(connection, reading, table).await?;
    Ok(found
        .into_iter()
        .map(|row| (key(table, &row), row))
        .collect())
}
