//! Handles the server's messages.

use bytes::Buf as _;

use super::{Rest, Session, Status, Transaction, commit::Trigger};
use crate::{
    ErrorResponse, Rules, Statement, codes,
    error::field,
    limits,
    message::{self, Header, backend::*, frontend},
    queue::{Effect, Owner, ends_with_ready},
};

impl<R: Rules> Session<R> {
    /// Handles the next message. Returns false if it has not arrived.
    pub(super) fn next_from_server(&mut self) -> Result<bool, ErrorResponse> {
        let io = &mut self.io;
        if !self
            .server_rest
            .stream(&mut io.from_server, &mut io.to_client)
        {
            return Ok(false);
        }
        let Some(header) = Header::read(&io.from_server)? else {
            return Ok(false);
        };
        if self.is_only_relayed(header) {
            self.release_held_tag();
            self.follow(header.tag, &[]);
            self.server_rest = Rest {
                bytes: header.size(),
                is_dropped: false,
            };
            return Ok(true);
        }
        // Taken out for a moment, so that the body can be read while the session changes.
        let mut input = std::mem::take(&mut self.io.from_server);
        let body = header.body(&input, header.length);
        let handled = body.map(|body| self.handle(header.tag, body)).transpose();
        if matches!(handled, Ok(Some(()))) {
            input.advance(header.size());
        }
        self.io.from_server = input;
        Ok(handled?.is_some())
    }

    /// Whether the message goes to the client whatever its body is.
    fn is_only_relayed(&self, header: Header) -> bool {
        let owner = self.unanswered.front().map(|sent| &sent.owner);
        match header.tag {
            _ if self.login.is_some() => false,
            NOTICE_RESPONSE => header.length > limits::HEAD_BYTES,
            NOTIFICATION_RESPONSE | PARAMETER_STATUS => self.held_tag.is_empty(),
            COMMAND_COMPLETE | READY_FOR_QUERY => false,
            _ => matches!(owner, None | Some(Owner::Client)),
        }
    }

    fn handle(&mut self, tag: u8, body: &[u8]) -> Result<(), ErrorResponse> {
        if let Some(login) = &mut self.login {
            login.relay(tag, body, &mut self.io.to_client)?;
            match tag {
                BACKEND_KEY_DATA => self.cancel_key = Some(body.to_vec()),
                READY_FOR_QUERY => self.login = None,
                _ => {}
            }
            return Ok(());
        }
        let sent = self.unanswered.front();
        let is_query = sent.is_some_and(|sent| sent.tag == frontend::QUERY);
        let is_join = sent.is_some_and(|sent| matches!(sent.effect, Effect::Joined(_)));
        let output = &mut self.io.to_client;
        match (sent.map_or(&Owner::Client, |sent| &sent.owner), tag) {
            (_, NOTICE_RESPONSE) if field(body, b'C') == Some(codes::FIRST_CHANGE) => {
                self.transaction.has_changes = true;
            }
            (_, NOTICE_RESPONSE | NOTIFICATION_RESPONSE | PARAMETER_STATUS) => {
                message::write(output, tag, &[body]);
            }
            (Owner::Client, READY_FOR_QUERY) => {
                self.follow(tag, body);
                self.ready_for_client();
                return Ok(());
            }
            (Owner::Client, _) if is_query && self.transaction.is_wrapped => {
                self.release_held_tag();
                message::write(&mut self.held_tag, tag, &[body]);
            }
            (Owner::Client, _) | (Owner::Ahead { .. }, ERROR_RESPONSE) => {
                message::write(output, tag, &[body]);
            }
            (Owner::Ahead { .. }, DATA_ROW) if is_join => {
                let columns = message::columns(body);
                self.transaction.backend = columns.first().and_then(|id| id.parse().ok());
            }
            (Owner::Refusal(error), ERROR_RESPONSE) => error.write(output),
            (Owner::Commit, _) => match (&mut self.commit, tag) {
                (Some(commit), DATA_ROW) => commit.rows.push(message::columns(body)),
                (Some(commit), ERROR_RESPONSE) => commit.error = Some(ErrorResponse::read(body)),
                _ => {}
            },
            (Owner::Ahead { .. } | Owner::Refusal(_), _) => {}
        }
        self.follow(tag, body);
        Ok(())
    }

    /// Ends a wrapped transaction before the client hears that the server is ready.
    fn ready_for_client(&mut self) {
        let is_wrapped = std::mem::take(&mut self.transaction.is_wrapped);
        if is_wrapped && self.start_commit(Trigger::Autocommit) {
            return;
        }
        self.release_held_tag();
        if is_wrapped {
            // It has failed, in which case this rolls it back, or it belongs to no XID any more.
            self.send_command("COMMIT", &Owner::Ahead { of_query: false }, Effect::None);
            self.send_sync(&Owner::Client);
        } else {
            self.reply_ready();
        }
    }

    /// Updates what is known about the server. The body is needed for two messages only.
    fn follow(&mut self, tag: u8, body: &[u8]) {
        match (tag, body) {
            (READY_FOR_QUERY, b"I") | (COMMAND_COMPLETE, b"PREPARE TRANSACTION\0") => {
                self.end_transaction();
            }
            (READY_FOR_QUERY, b"T") => self.transaction.status = Status::Open,
            (READY_FOR_QUERY, _) => self.transaction.status = Status::Failed,
            (COPY_IN_RESPONSE, _) => self.is_copying = true,
            (ERROR_RESPONSE, _) => return self.fail(),
            _ => {}
        }
        let Some(sent) = self.unanswered.front_mut() else {
            return;
        };
        let is_complete = sent.is_completed_by(tag);
        // A Query ends with ReadyForQuery also if it has failed, and may hold a further COPY.
        let has_succeeded = match ends_with_ready(sent.tag) {
            true => tag == COMMAND_COMPLETE && !sent.may_copy(),
            false => is_complete,
        };
        if has_succeeded {
            let effect = std::mem::take(&mut sent.effect);
            self.apply(effect);
        }
        if is_complete {
            self.unanswered.pop_front();
            self.needs_flush &= !(tag == READY_FOR_QUERY && self.unanswered.is_empty());
        }
    }

    fn apply(&mut self, effect: Effect) {
        let transaction = &mut self.transaction;
        match effect {
            Effect::Name => self.names.confirm(),
            Effect::Joined(xid) => (transaction.joined, transaction.status) = (xid, Status::Open),
            Effect::Ran(Statement::Begin) => {
                // As in PostgreSQL, the statements before it become part of the explicit block.
                transaction.is_wrapped = false;
                transaction.status = Status::Open;
            }
            Effect::Ran(Statement::RollbackTo) => transaction.status = Status::Open,
            Effect::Ran(Statement::Commit | Statement::Rollback) => self.end_transaction(),
            Effect::Ran(Statement::Deallocate(name)) => self.names.deallocate(name.as_deref()),
            Effect::Ran(_) | Effect::None => {}
        }
    }

    fn end_transaction(&mut self) {
        self.transaction = Transaction::default();
        self.names.end_transaction();
    }

    /// After an error in the extended protocol, the server skips everything up to the next Sync.
    fn fail(&mut self) {
        self.is_copying = false;
        let Some(failed) = self
            .unanswered
            .front()
            .filter(|sent| !ends_with_ready(sent.tag))
        else {
            return;
        };
        let skips_query = failed.owner == Owner::Ahead { of_query: true };
        while let Some(skipped) = self
            .unanswered
            .pop_front_if(|sent| sent.tag != frontend::SYNC)
        {
            if matches!(skipped.effect, Effect::Name) {
                self.names.discard();
            }
        }
        match self.unanswered.is_empty() {
            true if skips_query => self.send_sync(&Owner::Client),
            true => self.is_skipping = true,
            false => {}
        }
    }
}
