//! PostgreSQL error codes (SQLSTATE), named as in its manual.

use sqlx::{
    error::DatabaseError,
    postgres::{PgDatabaseError, PgSeverity},
};

use crate::error::sql_state;

pub(crate) const ACTIVE_SQL_TRANSACTION: &str = "25001";
pub(crate) const DEADLOCK_DETECTED: &str = "40P01";
pub(crate) const DUPLICATE_PREPARED_STATEMENT: &str = "42P05";
pub(crate) const EXCLUSION_VIOLATION: &str = "23P01";
pub(crate) const FEATURE_NOT_SUPPORTED: &str = "0A000";
pub(crate) const FOREIGN_KEY_VIOLATION: &str = "23503";
pub(crate) const IN_FAILED_SQL_TRANSACTION: &str = "25P02";
pub(crate) const INSUFFICIENT_PRIVILEGE: &str = "42501";
pub(crate) const INTERNAL_ERROR: &str = "XX000";
pub(crate) const INVALID_SQL_STATEMENT_NAME: &str = "26000";
pub(crate) const INVALID_TRANSACTION_TERMINATION: &str = "2D000";
pub(crate) const IO_ERROR: &str = "58030";
pub(crate) const LOCK_NOT_AVAILABLE: &str = "55P03";
pub(crate) const NOT_NULL_VIOLATION: &str = "23502";
pub(crate) const OBJECT_NOT_IN_PREREQUISITE_STATE: &str = "55000";
pub(crate) const OUT_OF_MEMORY: &str = "53200";
pub(crate) const PROTOCOL_VIOLATION: &str = "08P01";
pub(crate) const QUERY_CANCELED: &str = "57014";
pub(crate) const READ_ONLY_SQL_TRANSACTION: &str = "25006";
pub(crate) const SERIALIZATION_FAILURE: &str = "40001";
pub(crate) const UNDEFINED_COLUMN: &str = "42703";
pub(crate) const UNDEFINED_OBJECT: &str = "42704";
pub(crate) const UNDEFINED_TABLE: &str = "42P01";
pub(crate) const UNIQUE_VIOLATION: &str = "23505";

/// Whether the local transaction may succeed if it runs again.
pub(crate) fn is_retryable(error: &sqlx::Error) -> bool {
    let state = sql_state(error);
    matches!(
        state.as_deref(),
        Some(SERIALIZATION_FAILURE | DEADLOCK_DETECTED)
    ) || is_of_other_session(error)
}

/// Whether a pooler has assigned a different session than the one whose prepared statements are
/// known: a statement to execute is missing, or a statement to prepare already exists.
pub(crate) fn is_of_other_session(error: &sqlx::Error) -> bool {
    let state = sql_state(error);
    matches!(
        state.as_deref(),
        Some(INVALID_SQL_STATEMENT_NAME | DUPLICATE_PREPARED_STATEMENT)
    )
}

/// Whether the error means that the database is temporarily unavailable. That is not the branch's
/// fault, and passes without any repair of the branch.
pub(crate) fn is_outage(error: &sqlx::Error) -> bool {
    let is_postgres =
        |error: &&dyn DatabaseError| error.try_downcast_ref::<PgDatabaseError>().is_some();
    let code = error
        .as_database_error()
        .filter(is_postgres)
        .and_then(DatabaseError::code);
    code.is_some_and(|code| is_outage_code(&code)) && !is_malformed_parameter(error)
}

fn is_outage_code(code: &str) -> bool {
    // A connection failure; a server that is starting or stopping; a server that is out of memory,
    // disk space or connections.
    ["08", "57P", "53"].iter().any(|class| code.starts_with(class))
        // A read-only server, during a switchover or because its disk is full; a server that cannot
        // read its files.
        || matches!(code, READ_ONLY_SQL_TRANSACTION | IO_ERROR)
}

/// Whether the server has rejected a parameter as malformed. A pooler reports its own failures with
/// the same code, but without the name of a server routine.
pub(crate) fn is_malformed_parameter(error: &sqlx::Error) -> bool {
    let of_server = error.as_database_error();
    let of_server = of_server.and_then(|it| it.try_downcast_ref::<PgDatabaseError>());
    of_server.is_some_and(|error| {
        error.code() == PROTOCOL_VIOLATION
            && error.severity() == PgSeverity::Error
            && error.routine().is_some()
    })
}
