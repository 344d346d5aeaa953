//! The error of a handler that the coordinator has ordered to run.

use crate::engine::phase_two::finish::PhaseTwoError;

/// Why a phase-two handler failed. Its local transaction is rolled back.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandlerError {
    /// A transient failure. The coordinator retries with backoff.
    #[error("{0}")]
    Retry(String),
    /// A permanent failure. The branch is stuck until an operator repairs it.
    #[error("{0}")]
    Definite(String),
    /// A database error, treated as transient.
    #[error(transparent)]
    Database(#[from] sqlx::Error),
}

/// For handlers that return many kinds of errors. The error is treated as transient, unless it is a
/// [`HandlerError`] that says otherwise.
impl From<Box<dyn std::error::Error + Send + Sync>> for HandlerError {
    fn from(error: Box<dyn std::error::Error + Send + Sync>) -> Self {
        match error.downcast::<Self>() {
            Ok(error) => *error,
            Err(error) => match error.downcast::<sqlx::Error>() {
                Ok(error) => Self::Database(*error),
                Err(error) => Self::Retry(error.to_string()),
            },
        }
    }
}

/// Like the conversion from a boxed error, and keeps the error's context in the message.
impl From<anyhow::Error> for HandlerError {
    fn from(error: anyhow::Error) -> Self {
        let error = match error.downcast::<Self>() {
            Ok(error) => return error,
            Err(error) => error,
        };
        match error.downcast::<sqlx::Error>() {
            Ok(error) => Self::Database(error),
            Err(error) => Self::Retry(format!("{error:#}")),
        }
    }
}

/// A failed call is treated as transient. The URL is left out, because it may have credentials.
#[cfg(feature = "reqwest")]
impl From<reqwest::Error> for HandlerError {
    fn from(error: reqwest::Error) -> Self {
        anyhow::Error::from(error.without_url()).into()
    }
}

/// Like the conversion from reqwest's own error.
#[cfg(feature = "reqwest")]
impl From<reqwest_middleware::Error> for HandlerError {
    fn from(error: reqwest_middleware::Error) -> Self {
        anyhow::Error::from(error.without_url()).into()
    }
}

impl HandlerError {
    /// Creates a transient error, which is retried.
    pub fn retry(reason: impl Into<String>) -> Self {
        Self::Retry(reason.into())
    }

    /// Creates a permanent error, which is not retried.
    pub fn definite(reason: impl Into<String>) -> Self {
        Self::Definite(reason.into())
    }

    /// Converts this to a phase-two error. `of_database` classifies database errors.
    pub(crate) fn into_phase_two_error(
        self,
        of_database: fn(&sqlx::Error) -> PhaseTwoError,
    ) -> PhaseTwoError {
        match self {
            Self::Retry(reason) => PhaseTwoError::Failed { reason },
            Self::Definite(reason) => PhaseTwoError::stuck(reason),
            Self::Database(error) => of_database(&error),
        }
    }
}
