//! Runs a Query in which BEGIN, COMMIT or ROLLBACK stand beside other statements, as in a seed or a
//! migration, outside global transactions.
//!
//! The proxy can act only between messages, so it treats each part as a Query of its own, and gives
//! the client only the last ReadyForQuery. As on the server, the first error ends the script, and
//! statements outside a block end together with the BEGIN, COMMIT or ROLLBACK that follows them.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::Session;
use crate::{
    Rules, limits,
    postgres::message::{self, Header, frontend, string},
};

#[derive(Debug, Default)]
pub(super) struct Script {
    /// The parts that have not been started.
    parts: VecDeque<Bytes>,
    /// The last part has ended.
    is_due: bool,
}

impl Script {
    /// Whether another part follows the current one.
    pub(super) fn goes_on(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Notes the end of a part. Returns whether another follows.
    pub(super) fn end_part(&mut self) -> bool {
        self.is_due = self.goes_on();
        self.is_due
    }

    /// Skips the remaining parts, after an error.
    pub(super) fn abandon(&mut self) {
        self.parts.clear();
    }

    /// Puts the next part ahead of the client's further messages, if it is due.
    pub(super) fn insert_due_part(&mut self, from_client: &mut BytesMut) {
        if std::mem::take(&mut self.is_due)
            && let Some(part) = self.parts.pop_front()
        {
            let later = from_client.split();
            message::write(from_client, frontend::QUERY, &[&part, b"\0"]);
            from_client.unsplit(later);
        }
    }
}

impl<R: Rules> Session<R> {
    /// Takes the client's message as a script, if it is one. Returns whether it did.
    pub(super) fn start_script(&mut self, header: Header) -> bool {
        let is_own_batch = header.tag == frontend::QUERY && !self.is_unsynced;
        let is_read = header.length <= limits::MAX_STATEMENT_BYTES;
        if !is_own_batch || !is_read || !self.relays_reads() || !self.is_up_to_date() {
            return false;
        }
        let body = header.body(&self.io.from_client, header.length);
        let sql = Bytes::copy_from_slice(string(body.unwrap_or_default()).0);
        let parts = self.rules.split_script(&sql);
        if parts.len() < 2 || self.script.goes_on() {
            return false;
        }
        self.script = Script {
            parts: parts.into(),
            is_due: true,
        };
        true
    }
}
