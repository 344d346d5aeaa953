//! SQLite's result codes.

use sqlx_sqlite::SqliteError;

/// SQLite's extended error code; `None` if the error did not come from SQLite.
pub(crate) fn error_number(error: &sqlx::Error) -> Option<i32> {
    let database = error.as_database_error()?;
    database
        .try_downcast_ref::<SqliteError>()
        .and_then(|error| sqlx::error::DatabaseError::code(error)?.parse().ok())
}

/// Whether another connection has the database's write lock.
pub(crate) fn is_busy(error: &sqlx::Error) -> bool {
    matches!(error_number(error).map(|number| number & 0xff), Some(5 | 6))
}
