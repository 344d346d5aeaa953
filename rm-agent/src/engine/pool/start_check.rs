//! The startup checks that all databases share.

use crate::{error::Error, limits};

/// The version of the tables that this library writes.
const SCHEMA_VERSION: i64 = 1;

/// Runs a startup check with a timeout.
///
/// # Errors
/// The check's error, or the timeout.
pub(crate) async fn in_time(check: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    tokio::time::timeout(limits::START_CHECK_TIMEOUT, check)
        .await
        .unwrap_or_else(|_| Err(failed()(sqlx::Error::PoolTimedOut)))
}

pub(crate) fn failed() -> impl FnOnce(sqlx::Error) -> Error {
    Error::database("checking the database at startup")
}

pub(crate) fn missing(reason: String) -> Result<(), Error> {
    Err(Error::Schema { reason })
}

/// Refuses a database in which `found`, the result of a search for what the newest migration
/// creates, is false.
pub(crate) fn require_migration(number: &str, found: bool) -> Result<(), Error> {
    if found {
        return Ok(());
    }
    missing(format!("the database lacks migration {number}"))
}

/// Reports a column of the wrong type. Recognizes Seata's `undo_log`, which has the same name but
/// stores XIDs as text.
pub(crate) fn wrong_type(
    table: &str,
    column: &str,
    found: &str,
    expected: &str,
) -> Result<(), Error> {
    if (table, column) == ("undo_log", "xid") && found.contains("char") {
        return Err(Error::Configuration(
            "the table undo_log belongs to Seata. Seata's clients and this agent do not see \
             each other's row locks, so they must not change the same tables. To replace \
             Seata's client, let its transactions end and drop that table, as \"Moving to the \
             Spring Boot starter\" in docs/guides/from-seata.md describes. Otherwise give this \
             service its own database"
                .to_owned(),
        ));
    }
    missing(format!("{table}.{column} has type {found}, not {expected}"))
}

/// Checks the highest schema version in `accede_meta`.
pub(crate) fn check_version(found: Option<i64>) -> Result<(), Error> {
    match found {
        Some(SCHEMA_VERSION) => Ok(()),
        Some(newer) if newer > SCHEMA_VERSION => Err(Error::Configuration(format!(
            "accede_meta has schema version {newer}, but this library supports \
             {SCHEMA_VERSION}: upgrade the service"
        ))),
        _ => missing("accede_meta has no row for this schema version".to_owned()),
    }
}
