//! Shows the rules each statement before it runs, and holds it back while it waits for its turn at a row.

use super::{Session, Status, client::Verdict};
use crate::{
    ErrorResponse, Event, Rules, Scope, Start, Statement, Upcoming, limits,
    postgres::message::{Header, frontend::*, parameter_values, string},
};

/// The state of the client's next message.
#[derive(Debug, Default)]
pub(super) enum Turn {
    #[default]
    Unasked,
    Awaited,
    Granted,
    Refused(ErrorResponse),
}

impl<R: Rules> Session<R> {
    /// Whether the client's next statement is held back until [`end_wait`](Self::end_wait).
    pub fn awaits_turn(&self) -> bool {
        matches!(self.turn, Turn::Awaited)
    }

    /// Lets the held statement run, or fails it.
    pub fn end_wait(&mut self, result: Result<(), ErrorResponse>) {
        if self.awaits_turn() {
            self.turn = result.map_or_else(Turn::Refused, |()| Turn::Granted);
        }
    }

    /// Precedes a message about a statement that may read or write rows. Returns `None` if it may pass.
    ///
    /// A prepared statement waits at its Bind, where the server may already take its snapshot.
    pub(super) fn take_turn(&mut self, header: Header, statement: &Statement) -> Option<Verdict> {
        let (tag, scope) = (header.tag, self.scope());
        if !matches!(tag, QUERY | BIND | FUNCTION_CALL) {
            return None;
        }
        if !self.rules.follows(scope) || self.transaction.status == Status::Failed {
            self.transaction.has_unseen_work = true;
            return None;
        }
        let start = match &self.turn {
            Turn::Unasked => self.show_statement(header, statement),
            Turn::Awaited => Start::AfterWait,
            Turn::Granted => Start::AfterSnapshot,
            Turn::Refused(error) => return Some(self.refuse(tag, &error.clone())),
        };
        let transaction = &mut self.transaction;
        match start {
            Start::Now => {}
            // A shortcut needs the first snapshot, which the server would forget.
            Start::AfterSnapshot if scope == Scope::Local && transaction.snapshot.is_none() => {}
            Start::AfterSnapshot => transaction.must_rejoin = true,
            Start::AfterWait => self.turn = Turn::Awaited,
        }
        if self.awaits_turn() {
            return Some(Verdict::Wait);
        }
        self.note_search(header);
        None
    }

    fn show_statement(&mut self, header: Header, statement: &Statement) -> Start {
        let xid = self.xid();
        if std::mem::take(&mut self.transaction.has_unseen_work) {
            self.rules.before_statement(xid, Upcoming::default());
        }
        let input = &self.io.from_client;
        let body =
            (header.body(input, header.length)).or_else(|| header.body(input, limits::HEAD_BYTES));
        let (first, rest) = string(body.unwrap_or_default());
        let mut upcoming = Upcoming {
            may_repeat: self.repeatable_length().is_some(),
            is_write: matches!(
                statement,
                Statement::Write | Statement::LabeledWrite(_) | Statement::Copy
            ),
            ..Upcoming::default()
        };
        match header.tag {
            QUERY if first.len() + 1 == header.length => upcoming.sql = Some(first),
            BIND => {
                let (name, rest) = string(rest);
                let (sql, types) = self.names.text_and_types(name).unzip();
                (upcoming.sql, upcoming.types) = (sql, types.unwrap_or_default());
                upcoming.values = Some(parameter_values(rest).unwrap_or_default());
            }
            _ => {}
        }
        // A write whose text is too long to keep is a bulk INSERT.
        upcoming.may_search = upcoming.sql.is_some()
            || matches!(
                statement,
                Statement::Work | Statement::Read | Statement::Search(_)
            );
        if let Some(sql) = upcoming.sql.filter(|_| xid.is_some()) {
            self.transaction.writes.note_statement(sql);
        }
        self.rules.before_statement(xid, upcoming)
    }

    /// Notes the snapshot that a join has returned.
    pub(super) fn note_snapshot(&mut self, snapshot: String) {
        self.rules.note(Event::Snapshot(&snapshot));
        let transaction = &mut self.transaction;
        transaction.snapshot.get_or_insert_with(|| snapshot.clone());
        if transaction.doubts.is_empty() {
            transaction.snapshot_for_doubts = Some(snapshot);
        }
    }
}
