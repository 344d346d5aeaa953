//! Gives the agent's errors the forms in which code that was written for sqlx expects them.
//!
//! A conflict has SQLSTATE 40001, a lock wait that times out 55P03, and an exhausted pool returns
//! `PoolTimedOut`.

use std::{borrow::Cow, error::Error as StdError, fmt};

use sqlx::error::{DatabaseError, ErrorKind};

use super::Error;
use crate::{error::codes::postgres as codes, registrar::RefusalCode};

/// Converts an error on its way to the application.
pub(crate) fn for_application(error: sqlx::Error) -> sqlx::Error {
    match Error::from_sqlx(&error) {
        Some(own @ Error::NoConnection { .. }) => {
            tracing::warn!("{own}");
            sqlx::Error::PoolTimedOut
        }
        Some(Error::LocalLockTimedOut { .. }) => as_database_error(error),
        Some(own) if own.is_retryable() || has_timed_out(own) => as_database_error(error),
        _ => error,
    }
}

fn has_timed_out(error: &Error) -> bool {
    matches!(error, Error::Refused(refused) if refused.code == RefusalCode::LockWaitTimedOut)
}

/// Turns an error of the agent into `sqlx::Error::Database`, where [`Error::from_sqlx`] still finds it.
fn as_database_error(error: sqlx::Error) -> sqlx::Error {
    match error {
        sqlx::Error::AnyDriverError(inner) => match inner.downcast::<Error>() {
            Ok(own) => sqlx::Error::Database(Box::new(AgentError {
                message: own.to_string(),
                own: *own,
            })),
            Err(other) => sqlx::Error::AnyDriverError(other),
        },
        other => other,
    }
}

/// A conflict, a timeout, or a database's error that the agent has explained.
#[derive(Debug)]
struct AgentError {
    own: Error,
    message: String,
}

impl AgentError {
    fn original(&self) -> Option<&dyn DatabaseError> {
        match &self.own {
            Error::LocalLockTimedOut { source } => source.as_database_error(),
            _ => None,
        }
    }
}

impl fmt::Display for AgentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl StdError for AgentError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        Some(&self.own)
    }
}

impl DatabaseError for AgentError {
    fn message(&self) -> &str {
        self.original().map_or(&self.message, |it| it.message())
    }

    fn code(&self) -> Option<Cow<'_, str>> {
        let own = if has_timed_out(&self.own) {
            codes::LOCK_NOT_AVAILABLE
        } else {
            codes::SERIALIZATION_FAILURE
        };
        self.original().map_or(Some(own.into()), |it| it.code())
    }

    /// sqlx downcasts through this method, so the driver's own error type is found too.
    fn as_error(&self) -> &(dyn StdError + Send + Sync + 'static) {
        self.original().map_or(self, |it| it.as_error())
    }

    fn as_error_mut(&mut self) -> &mut (dyn StdError + Send + Sync + 'static) {
        self
    }

    fn into_error(self: Box<Self>) -> Box<dyn StdError + Send + Sync + 'static> {
        match self.own {
            Error::LocalLockTimedOut {
                source: sqlx::Error::Database(original),
            } => original.into_error(),
            _ => self,
        }
    }

    fn kind(&self) -> ErrorKind {
        ErrorKind::Other
    }
}
