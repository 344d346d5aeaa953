//! Converts between PostgreSQL's errors and the agent's.

use std::{borrow::Cow, error::Error as StdError, io};

use accede_proxy_wire::{ErrorResponse, postgres::codes};
use accede_rm_agent::{
    Error, RefusalCode,
    sqlx::{
        self,
        error::{DatabaseError, ErrorKind},
    },
};

use crate::monitoring::Commit;

/// An error on a client's connection, as the agent sees it.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Relayed(ErrorResponse);

impl DatabaseError for Relayed {
    fn message(&self) -> &str {
        self.0.message()
    }

    fn code(&self) -> Option<Cow<'_, str>> {
        Some(self.0.code().into())
    }

    fn table(&self) -> Option<&str> {
        self.0.field(b't')
    }

    fn as_error(&self) -> &(dyn StdError + Send + Sync + 'static) {
        self
    }

    fn as_error_mut(&mut self) -> &mut (dyn StdError + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> Box<dyn StdError + Send + Sync + 'static> {
        self
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::Other
    }
}

pub(crate) fn server_lost() -> ErrorResponse {
    let message = "the connection to the database was lost";
    ErrorResponse::fatal(codes::CONNECTION_FAILURE, message)
}

/// Converts a server error for the agent. A fatal error does not prove that a COMMIT failed, so it
/// counts as a lost connection.
pub(crate) fn from_server(error: ErrorResponse) -> sqlx::Error {
    if error.is_fatal() {
        sqlx::Error::Io(io::Error::other(error))
    } else {
        sqlx::Error::Database(Box::new(Relayed(error)))
    }
}

/// Returns the server's original error, if this error came from the client's connection.
fn relayed(error: &sqlx::Error) -> Option<&ErrorResponse> {
    match error {
        sqlx::Error::Io(error) => error.get_ref()?.downcast_ref(),
        sqlx::Error::Database(error) => error.try_downcast_ref().map(|Relayed(error)| error),
        _ => None,
    }
}

/// The server's error, if a commit has failed on a unique constraint.
pub(crate) fn duplicate(error: &Error) -> Option<&ErrorResponse> {
    let Error::Database { source, .. } = error else {
        return None;
    };
    relayed(source).filter(|error| error.code() == codes::UNIQUE_VIOLATION)
}

/// How a commit with this result is counted.
pub(crate) fn commit(result: &Result<(), ErrorResponse>) -> Commit {
    match result {
        Ok(()) => Commit::Committed,
        Err(error) if error.is_fatal() => Commit::ConnectionLost,
        Err(error) if error.code() == codes::SERIALIZATION_FAILURE => Commit::Retryable,
        Err(_) => Commit::Refused,
    }
}

/// Builds the commit error for a client that has already received the statement's results.
pub(crate) fn after_results_sent(error: &ErrorResponse) -> ErrorResponse {
    let message = format!(
        "the statement's results were sent before its commit failed, so the global transaction \
         rolls back; to retry such a statement, run it in a local transaction. The failure: {}",
        error.message().trim_start_matches("accede: ")
    );
    if error.is_fatal() {
        ErrorResponse::fatal(error.code(), &message)
    } else {
        ErrorResponse::new(codes::TRANSACTION_ROLLBACK, &message)
    }
}

/// Converts the error of a failed commit into the error that the client receives.
pub(crate) fn for_client(error: &Error) -> ErrorResponse {
    if let Error::Database { source, .. } = error
        && let Some(error) = relayed(source)
    {
        return error.clone();
    }
    let code = match error {
        Error::CommitUnknown { .. } => {
            return ErrorResponse::fatal(codes::CONNECTION_FAILURE, &error.to_string());
        }
        _ if error.is_retryable() => codes::SERIALIZATION_FAILURE,
        Error::TooLarge { .. } => codes::PROGRAM_LIMIT_EXCEEDED,
        Error::Refused(refused) => match refused.code {
            RefusalCode::TooLarge | RefusalCode::LimitReached => codes::PROGRAM_LIMIT_EXCEEDED,
            _ => codes::TRANSACTION_ROLLBACK,
        },
        Error::Statement { .. }
        | Error::Table { .. }
        | Error::Row { .. }
        | Error::PreparedOff { .. }
        | Error::Configuration(_) => codes::FEATURE_NOT_SUPPORTED,
        _ => codes::TRANSACTION_ROLLBACK,
    };
    ErrorResponse::new(code, &with_proxy_advice(error.to_string()))
}

/// The coordinator's words for a transaction that has rolled back. The refusal's code is the same
/// after a commit.
const ROLLED_BACK: &str = "is already decided: it rolls back";
/// The refusal does not carry the reason, so this names the most common ones.
const WHY_ROLLED_BACK: &str = ". It may have timed out, or read a row that was then undone; accede tx why \
    XID shows the reason. If an earlier write has failed or was rolled back, that has caused it; put such a write in a savepoint";

/// Adds to an agent's error message why the global transaction may have rolled back.
pub(crate) fn with_proxy_advice(mut message: String) -> String {
    if message.contains(ROLLED_BACK) {
        message += WHY_ROLLED_BACK;
    }
    message
}
