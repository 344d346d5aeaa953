//! Holds back the results of searches until the caller has reviewed them, and sends a query again if a
//! rollback has changed its result.
//!
//! The client's messages are put in front of its further ones for that. It has had the responses that
//! precede the first row, so those are dropped the second time.

use bytes::BytesMut;

use super::{Session, Status, client::Verdict, commit::Trigger};
use crate::{
    ErrorResponse, Event, Rules, limits,
    postgres::message::{self, Header, backend, frontend::*, string},
};

#[derive(Debug, Default)]
pub(super) struct Review {
    /// The client has sent a search since the last review.
    pub(super) is_due: bool,
    /// The client's ReadyForQuery waits for the review.
    pub(super) is_wanted: bool,
    /// The client has run a statement other than BEGIN since its last ReadyForQuery.
    pub(super) has_run: bool,
    /// The messages that run the only such statement again, while the client has none of its result.
    pub(super) again: Option<BytesMut>,
    /// That is likely to matter, so even a large result is held back.
    pub(super) holds_more: bool,
    /// The server is responding to those messages.
    is_repeating: bool,
}

impl Review {
    pub(super) fn drops(&self, tag: u8) -> bool {
        use backend::*;
        self.is_repeating && matches!(tag, PARSE_COMPLETE | BIND_COMPLETE | ROW_DESCRIPTION)
    }
}

/// The length of the messages at the start of `input`, if they run one statement and end their batch. A
/// named portal could not be bound again.
fn lone_statement(input: &[u8]) -> Option<usize> {
    let (mut length, mut tags) = (0, Vec::new());
    while !matches!(tags[..], [QUERY] | [.., SYNC]) && tags.len() < 4 {
        let header = Header::read(input.get(length..)?).ok()??;
        let body = header.body(&input[length..], header.length)?;
        if matches!(header.tag, BIND | EXECUTE) && !string(body).0.is_empty()
            || header.tag == DESCRIBE && body != b"P\0"
        {
            return None;
        }
        length += header.size();
        tags.push(header.tag);
    }
    let is_lone = matches!(
        tags[..],
        [QUERY] | [BIND, EXECUTE, SYNC] | [BIND, DESCRIBE, EXECUTE, SYNC]
    );
    (is_lone && length <= limits::BUFFERED_BYTES).then_some(length)
}

impl<R: Rules> Session<R> {
    /// The length of the client's next messages, if the session could send them again.
    pub(super) fn repeatable_length(&self) -> Option<usize> {
        let is_first = !self.review.has_run && !self.script.goes_on();
        is_first.then(|| lone_statement(&self.io.from_client))?
    }

    /// Answers a SET of `accede.reads` or of `accede.xid`.
    pub(super) fn set_reads(&mut self, tag: u8, wait: bool) -> Verdict {
        self.rules.note(Event::ReadsWait(wait));
        self.reply_complete("SET");
        if tag == QUERY {
            self.reply_ready();
        }
        Verdict::Drop
    }

    /// Follows the turn of the client's Query or Bind.
    pub(super) fn note_search(&mut self, header: Header) {
        self.review.is_due |= self.rules.has_searches();
        let length = self.repeatable_length().filter(|_| self.review.is_due);
        self.review.has_run = true;
        self.review.holds_more = length.is_some() && self.rules.has_contended_searches();
        self.review.again = length.and_then(|length| {
            let (input, mut again) = (&self.io.from_client, BytesMut::new());
            let name = string(string(header.body(input, header.length)?).1).0;
            if header.tag == BIND && name.is_empty() {
                // Behind a pooler, the unnamed statement may have ended with its transaction.
                let (sql, types) = self.names.text_and_types(name)?;
                message::write(&mut again, PARSE, &[b"\0", sql, b"\0", types]);
            }
            again.extend_from_slice(&input[..length]);
            Some(again)
        });
    }

    /// Precedes the client's ReadyForQuery. Returns whether that must wait for a review.
    pub(super) fn start_review(&mut self) -> bool {
        if self.transaction.status == Status::Failed {
            self.drop_searches();
        }
        self.review.is_wanted = self.review.is_due;
        self.review.is_wanted
    }

    pub(super) fn drop_searches(&mut self) {
        if std::mem::take(&mut self.review.is_due) {
            self.rules.note(Event::SearchesDropped);
        }
    }

    /// If the results of searches await their review, returns whether their only statement could run
    /// again. The caller must then answer with [`end_review`](Self::end_review).
    pub fn review_wanted(&self) -> Option<bool> {
        let may_repeat = self.review.again.is_some() && !self.buffered.is_empty();
        self.review.is_wanted.then_some(may_repeat)
    }

    /// Gives the client those results, unless the statement must run again or has failed.
    pub fn end_review(&mut self, must_repeat: Result<bool, ErrorResponse>) {
        match (must_repeat, std::mem::take(&mut self.review).again) {
            (Ok(true), Some(mut again)) => {
                self.buffered.bytes.clear();
                again.unsplit(self.io.from_client.split());
                (self.io.from_client, self.review.is_repeating) = (again, true);
            }
            (Ok(_), _) => self.ready_for_client(),
            // The COMMIT that the proxy has sent with a query has left nothing to abort.
            (Err(error), _) if self.transaction.status == Status::Idle => {
                self.discard_buffered();
                self.note_error(&error);
                error.write(&mut self.io.to_client);
                self.reply_ready();
            }
            (Err(error), _) => self.fail_commit(Trigger::Doubts, error),
        }
    }
}
