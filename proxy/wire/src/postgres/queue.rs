//! The messages that the server has not answered yet. Each answer belongs to the oldest of them.

use crate::{
    ErrorResponse, Scope, Search, Statement,
    postgres::message::{backend, frontend},
};

/// An unanswered message.
#[derive(Debug)]
pub(crate) struct Sent {
    pub(crate) tag: u8,
    pub(crate) owner: Owner,
    pub(crate) effect: Effect,
    /// The name of the statement that a client's Parse creates, unless that is the unnamed one.
    pub(crate) creates: Option<Box<[u8]>>,
}

/// Who sent a message to the server, and therefore receives the response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Client,
    /// The proxy sent the message ahead of a client's message. An error is reported as the error of
    /// the client's message.
    Ahead {
        /// The client's message is a Query, so no Sync follows it.
        of_query: bool,
    },
    /// The proxy sent a message that is meant to fail. The client gets this error instead of the
    /// server's.
    Refusal(ErrorResponse),
    /// The proxy sent the message while it checks or commits a branch.
    Commit,
    /// The proxy sent the message to commit an ordinary write without further checks.
    Shortcut {
        /// The message belongs to the statement that decides whether that is safe.
        is_check: bool,
    },
    /// The proxy sent the message, and ignores even an error.
    Nobody,
}

/// What changes in the session if the message succeeds.
#[derive(Debug, Default)]
pub(crate) enum Effect {
    #[default]
    None,
    /// The oldest pending change to the name of a prepared statement or portal becomes permanent.
    Name,
    /// The statement has run.
    Ran(Statement),
    /// The local transaction now belongs to this scope, such as a global transaction.
    Joined(Scope),
}

/// Whether the server answers this message with ReadyForQuery.
pub(crate) fn ends_with_ready(tag: u8) -> bool {
    matches!(
        tag,
        frontend::SYNC | frontend::QUERY | frontend::FUNCTION_CALL
    )
}

/// Whether the server's message `answer` completes a successful response to the message `sent`.
pub(crate) fn completes(sent: u8, answer: u8) -> bool {
    use backend::*;
    match sent {
        frontend::PARSE => answer == PARSE_COMPLETE,
        frontend::BIND => answer == BIND_COMPLETE,
        frontend::CLOSE => answer == CLOSE_COMPLETE,
        frontend::DESCRIBE => matches!(answer, ROW_DESCRIPTION | NO_DATA),
        frontend::EXECUTE => matches!(
            answer,
            COMMAND_COMPLETE | EMPTY_QUERY_RESPONSE | PORTAL_SUSPENDED
        ),
        _ => answer == READY_FOR_QUERY,
    }
}

impl Sent {
    /// Whether this message may start a COPY FROM STDIN.
    pub(crate) fn may_copy(&self) -> bool {
        matches!(self.effect, Effect::Ran(Statement::Copy))
    }

    /// Returns the statement that this message runs, if that statement looks up rows and may miss
    /// some.
    pub(crate) fn search(&self) -> Option<&Search> {
        match &self.effect {
            Effect::Ran(Statement::Search(search)) => Some(search),
            _ => None,
        }
    }

    /// Whether this message runs a statement whose text shows that it writes.
    pub(crate) fn is_write(&self) -> bool {
        matches!(&self.effect, Effect::Ran(statement) if statement.is_write())
    }

    /// Whether this message runs a COMMIT or a ROLLBACK.
    pub(crate) fn ends_transaction(&self) -> bool {
        matches!(
            self.effect,
            Effect::Ran(Statement::Commit | Statement::Rollback)
        )
    }
}
