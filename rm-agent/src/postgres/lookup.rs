//! What the queries for the rows that a statement has missed or collided with have in common.

use super::{capture::report::unknown_format, images::decode};
use crate::{
    at::{image::RowImage, table::Table},
    error::{Error, sql_state},
};

pub(super) fn looking_up(error: sqlx::Error) -> Error {
    Error::own_or_database("looking up the rows that a statement names")(error)
}

/// Whether a row lookup failed because its values do not fit the columns, so that no row has them,
/// or because the role may not read the columns.
pub(super) fn is_unanswerable(error: &sqlx::Error) -> bool {
    let state = sql_state(error).unwrap_or_default();
    ["22", "23", "42"]
        .iter()
        .any(|class| state.starts_with(class))
}

/// Wraps a query for row images so that it returns each image as hex text.
pub(super) fn in_hex(images: &str) -> String {
    format!("SELECT encode(record_send(image), 'hex') FROM ({images}) accede_images(image)")
}

pub(super) fn from_text(table: &Table, digits: &str) -> Result<RowImage, Error> {
    decode(&hex::decode(digits).map_err(|_| unknown_format())?, table).map_err(looking_up)
}
