//! Answers a client's BEGIN at once, and sends it to the server with the next message.

use super::{
    Session, Status,
    output::{NAME, REFUSED},
};
use crate::{
    Rules, Statement,
    postgres::{
        doubt::NONE,
        queue::{Effect, Owner, ends_with_ready},
    },
};

/// The state of a BEGIN that the proxy has answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Begin {
    /// There is none, or the server has run it.
    #[default]
    Settled,
    Unsent,
    Sent,
}

/// Classifies the text of a BEGIN. The server may refuse options, so it must answer those itself.
pub(super) fn classify(sql: &[u8]) -> Statement {
    let sql = sql.trim_ascii();
    let sql = sql.strip_suffix(b";").unwrap_or(sql);
    ["BEGIN", "START TRANSACTION"]
        .into_iter()
        .find(|tag| sql.eq_ignore_ascii_case(tag.as_bytes()))
        .map_or(Statement::Begin, Statement::BareBegin)
}

impl<R: Rules> Session<R> {
    /// Answers a Query with a bare BEGIN, if possible. Returns whether it did.
    pub(super) fn answer_begin(&mut self, command_tag: &str) -> bool {
        let is_idle = self.is_up_to_date() && !self.is_in_block() && !self.is_unsynced;
        if !is_idle || !self.rules.checks(self.scope) {
            return false;
        }
        self.transaction.status = Status::Open;
        self.transaction.begin = Begin::Unsent;
        self.reply_complete(command_tag);
        self.reply_ready();
        true
    }

    /// Sends an answered BEGIN ahead of the client's message of this type, which the server skips if
    /// the BEGIN fails.
    pub(super) fn send_answered_begin(&mut self, tag: u8) {
        if self.transaction.begin == Begin::Unsent {
            self.send_begin(&Owner::Ahead {
                of_query: ends_with_ready(tag),
            });
        }
    }

    /// Opens a failed transaction after an answered BEGIN has failed, as by a cancel request. The
    /// client has got that error for a statement in its transaction, so the next must not autocommit.
    pub(super) fn replace_failed_begin(&mut self) {
        self.send_begin(&Owner::Nobody);
        self.send_parse(NAME, (REFUSED, NONE), &Owner::Nobody);
        self.send_sync(&Owner::Client);
    }

    fn send_begin(&mut self, owner: &Owner) {
        self.send_command("BEGIN", owner, Effect::Ran(Statement::Begin));
        self.transaction.begin = Begin::Sent;
    }
}
