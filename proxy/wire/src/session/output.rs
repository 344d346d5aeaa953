//! Sends the proxy's own messages.

use bytes::BufMut as _;

use super::{Session, Status};
use crate::{
    Request,
    message::{self, backend, frontend},
    queue::{Effect, Owner, Sent, ends_with_ready},
};

/// The name of the proxy's statement and portal. The client may still need the unnamed ones.
const NAME: &[u8] = b"accede\0";

impl<R> Session<R> {
    /// Notes that the server owes an answer to a message.
    pub(super) fn expect(&mut self, tag: u8, owner: Owner, effect: Effect) {
        self.needs_flush = !ends_with_ready(tag);
        self.unanswered.push_back(Sent { tag, owner, effect });
    }

    fn send(&mut self, tag: u8, parts: &[&[u8]]) {
        let output = match self.client_rest.bytes {
            0 => &mut self.io.to_server,
            _ => &mut self.own,
        };
        message::write(output, tag, parts);
    }

    fn request(&mut self, tag: u8, parts: &[&[u8]], owner: &Owner) {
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

    pub(super) fn send_parse(&mut self, sql: &str, owner: &Owner) {
        self.request(frontend::PARSE, &[NAME, sql.as_bytes(), b"\0\0\0"], owner);
    }

    /// Runs a statement. It is parsed each time, because a pooler or the client's DEALLOCATE ALL
    /// may have taken it away.
    pub(super) fn send_statement(&mut self, request: &Request, owner: &Owner, effect: Effect) {
        let (sql, parameters) = request;
        let mut values = Vec::new();
        values.put_u16(u16::try_from(parameters.len()).unwrap_or(u16::MAX));
        for parameter in parameters {
            values.put_u32(u32::try_from(parameter.len()).unwrap_or(u32::MAX));
            values.put_slice(parameter.as_bytes());
        }
        self.request(frontend::CLOSE, &[b"P", NAME], owner);
        self.request(frontend::CLOSE, &[b"S", NAME], owner);
        self.send_parse(sql, owner);
        let all_text = b"\0\0";
        self.request(
            frontend::BIND,
            &[NAME, NAME, all_text, &values, all_text],
            owner,
        );
        self.send(frontend::EXECUTE, &[NAME, b"\0\0\0\0"]);
        self.expect(frontend::EXECUTE, owner.clone(), effect);
    }

    pub(super) fn send_command(&mut self, command: &str, owner: &Owner, effect: Effect) {
        self.send_statement(&(command.to_owned(), Vec::new()), owner, effect);
    }

    pub(super) fn reply_complete(&mut self, tag: &str) {
        let output = &mut self.io.to_client;
        message::write(output, backend::COMMAND_COMPLETE, &[tag.as_bytes(), b"\0"]);
    }

    pub(super) fn reply_ready(&mut self) {
        let status = match self.transaction.status {
            Status::Idle => b"I",
            Status::Open => b"T",
            Status::Failed => b"E",
        };
        message::write(&mut self.io.to_client, backend::READY_FOR_QUERY, &[status]);
    }

    pub(super) fn release_held_tag(&mut self) {
        if !self.held_tag.is_empty() {
            self.io.to_client.extend_from_slice(&self.held_tag);
            self.held_tag.clear();
        }
    }
}
