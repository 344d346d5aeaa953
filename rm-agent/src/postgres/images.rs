//! Extracts row images from the output of a rewritten statement.

use sqlx::{Row as _, postgres::PgRow};

use super::plan::WritePlan;
use crate::{
    at::{
        image::{ImageError, RowImage, complete_pair},
        postgres::rewrite::captured,
        table::Table,
    },
    error::Error,
};

/// The images of a row that a write returned: before and after.
pub(super) fn images(
    row: &PgRow,
    plan: &WritePlan,
    table: &Table,
) -> Result<(Option<RowImage>, Option<RowImage>), sqlx::Error> {
    let mut column = row.len() - usize::from(plan.captured);
    let mut after = plan
        .has_after
        .then(|| image(row, &mut column, table))
        .transpose()?;
    if !plan.captured {
        let mut before = plan
            .has_before
            .then(|| image(row, &mut column, table))
            .transpose()?;
        // A value that the write has left alone can be compressed in just one of the two.
        complete_pair(&mut before, &mut after);
        return Ok((before, after));
    }
    let began: String = row.try_get(row.len() - 1)?;
    let setting: Option<String> = row.try_get(column.saturating_sub(1))?;
    let before = captured(setting.as_deref(), &began)
        .map(|record| decode(&record, table))
        .transpose()?;
    // A trigger may suppress the update of `ON CONFLICT DO UPDATE`. The before image saved for that
    // row is then left over, and must not be attributed to the next inserted row.
    let is_own = |before: &RowImage| {
        let same = |&column: &usize| {
            let after = after.as_ref().map(|after| &after.values[column]);
            after == Some(&before.values[column])
        };
        !plan.keeps_key || plan.table.key.iter().all(same)
    };
    let mut before = before.filter(is_own);
    complete_pair(&mut before, &mut after);
    Ok((before, after))
}

/// Decodes the image in the column before `end`, and moves `end` back to that column.
pub(super) fn image(row: &PgRow, end: &mut usize, table: &Table) -> Result<RowImage, sqlx::Error> {
    *end = end
        .checked_sub(1)
        .ok_or_else(|| sqlx::Error::ColumnNotFound("image".to_owned()))?;
    let value = row.try_get_raw(*end)?;
    decode(value.as_bytes().map_err(sqlx::Error::Decode)?, table)
}

pub(super) fn decode(record: &[u8], table: &Table) -> Result<RowImage, sqlx::Error> {
    let error = match RowImage::decode(table, record) {
        Ok(image) => return Ok(image),
        Err(ImageError::ColumnsChanged | ImageError::OtherTable) => Error::TableChanged {
            table: table.display_name(),
        },
        Err(ImageError::OtherStyle) => Error::Row {
            table: table.display_name(),
            reason:
                "its text format depends on the session; keep DateStyle at ISO and IntervalStyle \
             at postgres"
                    .to_owned(),
        },
        Err(ImageError::Malformed) => Error::Row {
            table: table.display_name(),
            reason: "the database sent a row image in an unknown format".to_owned(),
        },
    };
    Err(error.into())
}
