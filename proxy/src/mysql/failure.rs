//! Why a command fails, and which error the client gets.

use std::io;

use accede_proxy_wire::mysql::{Error, Malformed, codes};
use accede_rm_agent::{
    Error as AgentError, RefusalCode,
    sqlx::{self, mysql::MySqlDatabaseError},
};

use crate::sqlstate::with_proxy_advice;

/// MariaDB's error for a row that has changed since it was read, under `innodb_snapshot_isolation`.
const SNAPSHOT_CONFLICT: u16 = 1020;

#[derive(Debug)]
pub(super) enum Failure {
    /// The client gets this error, and goes on.
    Statement(Error),
    /// The client gets this error, and the connection closes.
    Fatal(Error),
    /// The client or the server is gone. The other learns that as it would without the proxy.
    Lost,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Statement(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        tracing::debug!(%error, "a connection has ended");
        Self::Lost
    }
}

impl From<Malformed> for Failure {
    fn from(Malformed: Malformed) -> Self {
        fatal("a packet does not follow MySQL's protocol, so the connection is closed")
    }
}

/// An error with the SQLSTATE by which pools know to discard a connection.
pub(super) fn fatal(message: impl std::fmt::Display) -> Failure {
    Failure::Fatal(Error::own(codes::CONNECTION_FAILURE, message))
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        match AgentError::from_sqlx(&error) {
            Some(error) => error.into(),
            None => from_database(&error).into(),
        }
    }
}

impl From<AgentError> for Failure {
    fn from(error: AgentError) -> Self {
        Self::from(&error)
    }
}

impl From<&AgentError> for Failure {
    fn from(error: &AgentError) -> Self {
        let message = with_proxy_advice(error.to_string());
        Self::Statement(match error {
            AgentError::CommitUnknown { .. } => return fatal(message),
            AgentError::LocalLockTimedOut { source } | AgentError::Database { source, .. } => {
                from_database(source)
            }
            _ if error.is_retryable() => Error::own(codes::DEADLOCK, message),
            AgentError::TooLarge { .. } => Error::too_large(message),
            AgentError::Refused(refused) => match refused.code {
                RefusalCode::TooLarge | RefusalCode::LimitReached => Error::too_large(message),
                _ => Error::rollback(message),
            },
            // As for a violated CHECK constraint, which is what the bounds amount to.
            AgentError::OutOfBounds { .. } => Error::own(codes::CHECK_VIOLATION, message),
            AgentError::Statement { part, .. }
                if part.starts_with("the table ") && part.ends_with(" does not exist") =>
            {
                Error::own(codes::NO_SUCH_TABLE, message)
            }
            AgentError::Statement { .. }
            | AgentError::Table { .. }
            | AgentError::Row { .. }
            | AgentError::Configuration(_) => Error::unsupported(message),
            _ => Error::rollback(message),
        })
    }
}

fn from_database(error: &sqlx::Error) -> Error {
    let database = error.as_database_error();
    match database.and_then(|error| error.try_downcast_ref::<MySqlDatabaseError>()) {
        // Like a deadlock, it rolls the transaction back, but few drivers know that.
        Some(server) if server.number() == SNAPSHOT_CONFLICT => {
            Error::own(codes::DEADLOCK, server.message())
        }
        // Drivers would take its number for the loss of their own connection.
        Some(server) if accede_connect::is_tunnel_failure(server) => Error::rollback(error),
        Some(server) => Error {
            number: server.number(),
            state: server.code().unwrap_or("HY000").to_owned(),
            message: server.message().to_owned(),
        },
        None if accede_rm_agent::is_retryable(error) => {
            let message = database.map_or_else(|| error.to_string(), |e| e.message().to_owned());
            Error::own(codes::DEADLOCK, message)
        }
        None => Error::rollback(error),
    }
}
