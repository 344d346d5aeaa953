//! Classifies database errors by their effect on the local transaction.

use super::codes::{self, error_number};

/// Whether this error rolled back only the failed statement, so that the transaction can continue.
pub(super) fn is_statement_level_error(error: &sqlx::Error) -> bool {
    match error_number(error) {
        // After a lock timeout, a deadlock, a full lock table or a snapshot conflict, the database
        // may have rolled back the whole transaction.
        Some(
            codes::CHECKREAD
            | codes::LOCK_WAIT_TIMEOUT
            | codes::LOCK_TABLE_FULL
            | codes::LOCK_DEADLOCK,
        ) => false,
        Some(_) => !connection_is_lost(error),
        None => false,
    }
}

/// Whether a query has failed alone, because of what it says.
pub(super) fn is_caused_by_values(error: &sqlx::Error) -> bool {
    is_statement_level_error(error) && !was_interrupted(error)
}

/// Whether the error may come from a query for a definition that the table no longer has.
pub(super) fn is_from_old_definition(error: &sqlx::Error) -> bool {
    matches!(
        error_number(error),
        Some(
            codes::BAD_FIELD
                | codes::KEY_DOES_NOT_EXITS
                | codes::WRONG_VALUE_COUNT_ON_ROW
                | codes::NO_SUCH_TABLE
        )
    )
}

/// Whether a resource limit or KILL QUERY stopped the statement, rather than its own values.
pub(super) fn was_interrupted(error: &sqlx::Error) -> bool {
    matches!(
        error_number(error),
        Some(
            codes::CTE_MAX_RECURSION_DEPTH
                | codes::DISK_FULL
                | codes::MAX_PREPARED_STMT_COUNT_REACHED
                | codes::OUTOFMEMORY
                | codes::OUT_OF_RESOURCES
                | codes::OUT_OF_SORTMEMORY
                | codes::QUERY_INTERRUPTED
                | codes::QUERY_TIMEOUT
                | codes::RECORD_FILE_FULL
                | codes::STATEMENT_TIMEOUT
                | codes::TOO_BIG_SELECT
                | codes::USER_LIMIT_REACHED
        )
    )
}

pub(super) fn connection_is_lost(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::Io(_) | sqlx::Error::WorkerCrashed => true,
        // The server is shutting down, or has ended the session.
        error => matches!(
            error_number(error),
            Some(
                codes::SERVER_SHUTDOWN
                    | codes::CONNECTION_KILLED
                    | codes::CLIENT_INTERACTION_TIMEOUT
            )
        ),
    }
}
