//! The one error type, and its responses in web frameworks.

use accede_rm_agent as agent;
use accede_tm_client as client;
use http::StatusCode;

/// Why Accede did not start, or why a transaction or one of its statements failed.
///
/// Statements return `sqlx::Error`, which converts into this type.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A global transaction did not begin or commit, or its outcome is unknown.
    ///
    /// Remedy: check `may_have_committed` before you treat it as a failure.
    #[error(transparent)]
    Transaction(#[from] client::Error),
    /// The database returned an error, or the agent refused a statement or a setting.
    ///
    /// Remedy: retry if `is_conflict` returns true. Otherwise, follow the message.
    #[error("{}", agent::Error::from_sqlx(.0).map_or_else(|| .0.to_string(), ToString::to_string))]
    Database(sqlx::Error),
    /// A `#[transaction]` function was called while no `Accede` was running. It did not run.
    ///
    /// Remedy: start one first, in `main` or in the test.
    #[error(
        "Accede is not running; start it with `Accede::builder`, or in a test with `Accede::for_test`"
    )]
    NotRunning,
    /// The service has no agent, because it has neither a database nor an action.
    ///
    /// Remedy: give the builder a database.
    #[error("this service has no agent; give Accede's builder a database")]
    NoAgent,
}

impl Error {
    /// Whether the work lost a conflict with another transaction, so that a retry may succeed.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        match self {
            Self::Transaction(client::Error::Commit(client::CommitError::RolledBack(back))) => {
                back.is_retryable()
            }
            Self::Database(error) => agent::is_retryable(error),
            _ => false,
        }
    }

    /// Whether the transaction may have committed despite this error, because its outcome is unknown.
    #[must_use]
    pub fn may_have_committed(&self) -> bool {
        matches!(self, Self::Transaction(client::Error::Commit(error)) if error.is_unknown())
    }

    /// Returns 503 after a rollback or a conflict, 504 for an unknown outcome, a client error for a
    /// misused idempotency key, and otherwise 500.
    #[must_use]
    pub fn http_status(&self) -> StatusCode {
        match self {
            Self::Transaction(error) => error.http_status(),
            _ if self.is_conflict() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    /// The text for a response. A database's error is only logged, because it may quote data.
    pub(crate) fn response_text(&self) -> String {
        if let Self::Database(_) = self {
            tracing::warn!(error = %self, "a request failed in the database");
            return "the request failed in the database".to_owned();
        }
        self.to_string()
    }
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        match error {
            // A `#[transaction]` function that returns `sqlx::Error` has wrapped it.
            sqlx::Error::AnyDriverError(own) if own.is::<Self>() => {
                *own.downcast().expect("its type was checked")
            }
            other => Self::Database(other),
        }
    }
}

impl From<agent::Error> for Error {
    fn from(error: agent::Error) -> Self {
        Self::Database(error.into())
    }
}

impl From<Error> for agent::tcc::HandlerError {
    fn from(error: Error) -> Self {
        match error {
            Error::Database(error) => error.into(),
            other => Box::<dyn std::error::Error + Send + Sync>::from(other).into(),
        }
    }
}

#[cfg(feature = "axum")]
impl axum::response::IntoResponse for Error {
    fn into_response(self) -> axum::response::Response {
        (self.http_status(), self.response_text()).into_response()
    }
}

#[cfg(feature = "actix-web")]
impl actix_web::ResponseError for Error {
    fn status_code(&self) -> actix_web::http::StatusCode {
        let status = self.http_status().as_u16().try_into();
        status.expect("both versions of http accept the same codes")
    }

    fn error_response(&self) -> actix_web::HttpResponse {
        actix_web::HttpResponse::build(self.status_code()).body(self.response_text())
    }
}

#[cfg(feature = "tonic")]
impl From<Error> for tonic::Status {
    fn from(error: Error) -> Self {
        match error {
            Error::Transaction(error) => error.into(),
            _ if error.is_conflict() => Self::aborted(error.response_text()),
            _ => Self::internal(error.response_text()),
        }
    }
}
