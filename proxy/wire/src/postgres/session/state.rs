//! Answers a client's question for its [`State`].

use super::{Session, Status};
use crate::{
    Scope, State, limits,
    postgres::{
        doubt::NONE,
        message::{Header, backend, frontend, string},
        state::{self, COLUMN, TAG},
    },
};

impl<R> Session<R> {
    /// The state, unless only the server knows it.
    pub(super) fn known_state(&self) -> Option<State> {
        let transaction = &self.transaction;
        let is_unused =
            self.scope != Scope::Plain && transaction.target.is_none() && !transaction.is_late;
        match transaction.status {
            Status::Idle => Some(State::Idle),
            Status::Failed => Some(State::Failed),
            // The query would take a snapshot, after which the isolation level cannot be set.
            Status::Open => is_unused.then_some(State::Read),
        }
    }

    /// Answers the client's Query or Execute.
    pub(super) fn reply_state(&mut self, tag: u8, state: State) {
        if tag == frontend::QUERY {
            self.reply(backend::ROW_DESCRIPTION, &[COLUMN]);
        }
        self.reply(backend::DATA_ROW, &[&state::row(state.name())]);
        self.reply(backend::COMMAND_COMPLETE, &[TAG]);
        if tag == frontend::QUERY {
            self.reply_ready();
        }
    }

    /// Sends the client's Query or Parse with a text that the server can answer.
    pub(super) fn send_replaced(&mut self, header: Header, sql: &str) {
        if header.tag == frontend::QUERY {
            return self.send(header.tag, &[sql.as_bytes(), b"\0"]);
        }
        let head = header.body(&self.io.from_client, limits::HEAD_BYTES);
        let name = string(head.unwrap_or_default()).0.to_vec();
        self.send(header.tag, &[&name, b"\0", sql.as_bytes(), b"\0", NONE]);
    }
}
