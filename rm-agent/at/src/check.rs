//! Checks that an updated row can be restored, where the statement's text cannot show that and the
//! row's images are needed.

use super::{image::RowImage, table::Table};
use crate::error::Error;

/// Refuses an updated row that cannot be restored. The statement's text cannot show this, because a
/// trigger or a type rule may change more columns than the statement assigns.
pub(crate) fn check_update(
    table: &Table,
    before: &RowImage,
    after: &RowImage,
) -> Result<(), Error> {
    let changed = |column: usize| before.values[column] != after.values[column];
    let refuse = |reason: String| {
        Err(Error::Row {
            table: table.display_name(),
            reason,
        })
    };
    if let Some(&column) = table.key.iter().find(|&&column| changed(column))
        && table.columns.iter().any(|column| column.identity_always)
    {
        return refuse(format!(
            "its primary key column {} changed, and the table has a GENERATED ALWAYS AS \
             IDENTITY column",
            table.columns[column].name
        ));
    }
    if let Some(column) = (0..table.columns.len())
        .find(|&column| changed(column) && table.columns[column].identity_always)
    {
        return refuse(format!(
            "its GENERATED ALWAYS AS IDENTITY column {} changed",
            table.columns[column].name
        ));
    }
    Ok(())
}

/// Fails if an updated row changed a column from which a foreign key cascades. It is for statements
/// that were not expected to cascade, so the referencing rows were not recorded.
pub(crate) fn check_not_cascaded(
    table: &Table,
    before: &RowImage,
    after: &RowImage,
) -> Result<(), Error> {
    table
        .cascading_keys_for(|column| before.values[column] != after.values[column])
        .map_or(Ok(()), |key| {
            Err(Error::Row {
                table: table.display_name(),
                reason: format!(
                    "a column that the statement does not assign changed, and the foreign key {} \
                     of {} passed that on to other rows; assign the column in the statement",
                    key.constraint, key.child
                ),
            })
        })
}

/// Fails if an image lacks a value that the undo record needs. Whoever leaves values out has then
/// relied on another definition of the table.
pub(crate) fn check_complete(
    table: &Table,
    before: Option<&RowImage>,
    after: Option<&RowImage>,
    is_narrow: bool,
) -> Result<(), Error> {
    let is_complete = match (before, after) {
        (Some(before), Some(after)) if is_narrow => {
            before.left_out().eq(after.left_out()) && !before.left_out().any(|it| table.needs(it))
        }
        _ => (before.into_iter().chain(after)).all(|image| image.left_out().next().is_none()),
    };
    is_complete
        .then_some(())
        .ok_or_else(|| Error::TableChanged {
            table: table.display_name(),
        })
}
