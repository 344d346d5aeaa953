//! Sends the proxy's own messages.

use bytes::BufMut as _;

use super::{Session, Status, review::Review};
use crate::{
    ErrorResponse, Request, Rules,
    limits::COMMAND_BYTES,
    postgres::{
        doubt::NONE,
        message::{self, backend, frontend},
        queue::{Effect, Owner, Sent, ends_with_ready},
    },
};

/// The name of the proxy's statement and portal. The client may still need the unnamed ones.
pub(super) const NAME: &[u8] = b"accede\0";

/// Invalid SQL that aborts the transaction, as a refused statement must. It appears in the server's
/// log.
pub(crate) const REFUSED: &[u8] = b"accede proxy refused a statement";

impl<R> Session<R> {
    /// Records that the server owes a response to a message.
    pub(super) fn expect(&mut self, tag: u8, owner: Owner, effect: Effect) {
        self.has_synced = false;
        self.needs_flush = !ends_with_ready(tag);
        self.unanswered.push_back(Sent {
            tag,
            owner,
            effect,
            creates: None,
        });
    }

    pub(super) fn send(&mut self, tag: u8, parts: &[&[u8]]) {
        let output = match self.client_rest.bytes {
            0 => &mut self.io.to_server,
            _ => &mut self.own,
        };
        message::write(output, tag, parts);
    }

    pub(super) fn request(&mut self, tag: u8, parts: &[&[u8]], owner: &Owner) {
        self.send(tag, parts);
        self.expect(tag, owner.clone(), Effect::None);
    }

    pub(super) fn send_sync(&mut self, owner: &Owner) {
        self.request(frontend::SYNC, &[], owner);
    }

    /// Makes the server send the answers that it has buffered.
    pub(super) fn send_flush(&mut self) {
        if std::mem::take(&mut self.needs_flush) {
            self.send(frontend::FLUSH, &[]);
        }
    }

    /// Prepares a statement, replacing any with this name. `types` lists the parameter types.
    pub(super) fn send_parse(&mut self, name: &[u8], (sql, types): (&[u8], &[u8]), owner: &Owner) {
        self.request(frontend::CLOSE, &[b"S", name], owner);
        self.request(frontend::PARSE, &[name, sql, b"\0", types], owner);
    }

    /// Runs a parsed statement. `values` lists the parameters' formats and values.
    pub(super) fn send_execute(
        &mut self,
        name: &[u8],
        values: &[u8],
        owner: &Owner,
        effect: Effect,
    ) {
        self.request(frontend::CLOSE, &[b"P", NAME], owner);
        self.request(frontend::BIND, &[NAME, name, values, NONE], owner);
        self.send(frontend::EXECUTE, &[NAME, b"\0\0\0\0"]);
        self.expect(frontend::EXECUTE, owner.clone(), effect);
    }

    /// Fails the transaction on the server, and gives the client this error.
    pub(super) fn send_refusal(&mut self, error: ErrorResponse) {
        self.send_parse(NAME, (REFUSED, NONE), &Owner::Refusal(error));
    }

    pub(super) fn reply_complete(&mut self, tag: &str) {
        self.reply(backend::COMMAND_COMPLETE, &[tag.as_bytes(), b"\0"]);
    }

    /// Answers the client in place of the server.
    pub(super) fn reply(&mut self, tag: u8, parts: &[&[u8]]) {
        let output = if self.buffered.is_empty() {
            &mut self.io.to_client
        } else {
            &mut self.buffered.bytes
        };
        message::write(output, tag, parts);
    }

    pub(super) fn reply_ready(&mut self) {
        (self.has_sent_write, self.review) = (false, Review::default());
        self.release_buffered();
        if self.script.end_part() {
            return;
        }
        let status = match self.transaction.status {
            Status::Idle => b"I",
            Status::Open => b"T",
            Status::Failed => b"E",
        };
        message::write(&mut self.io.to_client, backend::READY_FOR_QUERY, &[status]);
    }
}

impl<R: Rules> Session<R> {
    pub(super) fn send_statement(&mut self, request: &Request, owner: &Owner, effect: Effect) {
        let (sql, parameters) = request;
        let mut values = NONE.to_vec();
        values.put_u16(u16::try_from(parameters.len()).unwrap_or(u16::MAX));
        for parameter in parameters {
            values.put_u32(u32::try_from(parameter.len()).unwrap_or(u32::MAX));
            values.put_slice(parameter.as_bytes());
        }
        // Longer texts without parameters may contain literal values, so they are not reused.
        let recurs = !parameters.is_empty() || sql.len() <= COMMAND_BYTES;
        let name = if recurs && self.rules.keeps_statements() {
            self.prepare(sql, owner)
        } else {
            self.send_parse(NAME, (sql.as_bytes(), NONE), owner);
            NAME.to_vec()
        };
        self.send_execute(&name, &values, owner, effect);
    }

    /// Returns the statement's name, and prepares it unless the server already has it.
    fn prepare(&mut self, sql: &str, owner: &Owner) -> Vec<u8> {
        let known = self.prepared.iter().position(|known| known == sql);
        let name = format!("accede_{}\0", known.unwrap_or(self.prepared.len())).into_bytes();
        if known.is_none() {
            self.prepared.push(sql.to_owned());
            self.send_parse(&name, (sql.as_bytes(), NONE), owner);
        }
        name
    }

    pub(super) fn send_command(&mut self, command: &str, owner: &Owner, effect: Effect) {
        self.send_statement(&(command.to_owned(), Vec::new()), owner, effect);
    }
}
