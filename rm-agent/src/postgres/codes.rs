//! PostgreSQL error codes (SQLSTATE), named as in its manual.

use crate::error::sql_state;

pub(super) const ACTIVE_SQL_TRANSACTION: &str = "25001";
pub(super) const DEADLOCK_DETECTED: &str = "40P01";
pub(super) const DUPLICATE_PREPARED_STATEMENT: &str = "42P05";
pub(super) const EXCLUSION_VIOLATION: &str = "23P01";
pub(super) const FEATURE_NOT_SUPPORTED: &str = "0A000";
pub(super) const FOREIGN_KEY_VIOLATION: &str = "23503";
pub(super) const IN_FAILED_SQL_TRANSACTION: &str = "25P02";
pub(super) const INSUFFICIENT_PRIVILEGE: &str = "42501";
pub(super) const INTERNAL_ERROR: &str = "XX000";
pub(super) const INVALID_SQL_STATEMENT_NAME: &str = "26000";
pub(super) const INVALID_TRANSACTION_TERMINATION: &str = "2D000";
pub(super) const IO_ERROR: &str = "58030";
pub(crate) const LOCK_NOT_AVAILABLE: &str = "55P03";
pub(super) const NOT_NULL_VIOLATION: &str = "23502";
pub(super) const OBJECT_NOT_IN_PREREQUISITE_STATE: &str = "55000";
pub(super) const OUT_OF_MEMORY: &str = "53200";
pub(super) const PROTOCOL_VIOLATION: &str = "08P01";
pub(super) const QUERY_CANCELED: &str = "57014";
pub(super) const READ_ONLY_SQL_TRANSACTION: &str = "25006";
pub(crate) const SERIALIZATION_FAILURE: &str = "40001";
pub(super) const UNDEFINED_COLUMN: &str = "42703";
pub(super) const UNDEFINED_OBJECT: &str = "42704";
pub(super) const UNDEFINED_TABLE: &str = "42P01";
pub(super) const UNIQUE_VIOLATION: &str = "23505";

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
