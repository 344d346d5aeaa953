//! Gives Rust's errors the names that the scenarios know from the packages.

use accede_rm_agent::{Error as AgentError, is_retryable};
use accede_tm_client::{CommitError, Error, RollBackCause, SagaError};

pub(crate) fn name_of(error: &anyhow::Error) -> String {
    let name = if let Some(error) = error.downcast_ref() {
        of_client(error)
    } else if let Some(error) = error.downcast_ref() {
        of_saga(error)
    } else if let Some(error) = error.downcast_ref() {
        return of_statement(error);
    } else if error.is::<AgentError>() {
        // Only an action returns it outside an `sqlx::Error`.
        "ActionError"
    } else {
        "failed"
    };
    name.to_owned()
}

fn of_client(error: &Error) -> &'static str {
    match error {
        Error::Commit(CommitError::RolledBack(back)) => of_rollback(back.cause),
        Error::Commit(CommitError::Doomed { .. }) => of_rollback(RollBackCause::Requested),
        Error::Commit(error) if error.is_unknown() => "OutcomeUnknownError",
        Error::InProgress { .. } => "InProgressError",
        Error::KeyReused { .. } => "KeyReusedError",
        Error::LockBusy { .. } => "LockTimeoutError",
        Error::LockLost { .. } => "LockLostError",
        _ => "failed",
    }
}

fn of_rollback(cause: RollBackCause) -> &'static str {
    match cause {
        RollBackCause::Requested => "RolledBackError:REQUESTED",
        RollBackCause::StepFailed => "RolledBackError:STEP_FAILED",
        RollBackCause::LockLost => "RolledBackError:LOCK_LOST",
        _ => "RolledBackError:OTHER",
    }
}

fn of_saga(error: &SagaError) -> &'static str {
    match error {
        SagaError::RolledBack(back) => of_rollback(back.cause),
        _ => "ActionError",
    }
}

/// The SQLSTATE, which for the agent's own errors is the one that the proxy would send.
fn of_statement(error: &sqlx::Error) -> String {
    let state = match AgentError::from_sqlx(error) {
        Some(AgentError::WriteOutsideTransaction { .. }) => Some("0A000".into()),
        _ if is_retryable(error) => Some("40001".into()),
        _ => error.as_database_error().and_then(|error| error.code()),
    };
    state.map_or_else(|| "failed".to_owned(), Into::into)
}
