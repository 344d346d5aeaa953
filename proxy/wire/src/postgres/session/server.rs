//! Handles the server's messages.

use bytes::Buf as _;

use super::{Rest, Session, Status, Transaction, begin::Begin, commit::Trigger};
use crate::{
    Doubt, ErrorResponse, Event, Rules, Statement, limits,
    postgres::{
        codes,
        error::field,
        guard,
        message::{self, HEADER_BYTES, Header, backend::*, frontend},
        queue::{Effect, Owner, Sent, completes, ends_with_ready},
        state,
    },
};

/// The command tags of statements that reveal information about rows even without a DataRow.
const READS: [&[u8]; 3] = [b"SELECT", b"FETCH", b"COPY"];

impl<R: Rules> Session<R> {
    /// Handles the next message. Returns false if it has not arrived.
    pub(super) fn next_from_server(&mut self) -> Result<bool, ErrorResponse> {
        let io = &mut self.io;
        let output = if self.buffered.is_empty() {
            &mut io.to_client
        } else {
            &mut self.buffered.bytes
        };
        if !self.server_rest.stream(&mut io.from_server, output) {
            return Ok(false);
        }
        let Some(header) = Header::read(&io.from_server)? else {
            return Ok(false);
        };
        // Move the buffer out temporarily, so that the body can be borrowed while the session
        // changes.
        let mut input = std::mem::take(&mut self.io.from_server);
        let handled = self.take_message(header, &input);
        input.advance(*handled.as_ref().unwrap_or(&0));
        self.io.from_server = input;
        Ok(handled? > 0)
    }

    /// Handles a message and returns the number of input bytes consumed. The rest of the message is
    /// streamed.
    fn take_message(&mut self, header: Header, input: &[u8]) -> Result<usize, ErrorResponse> {
        let Header { tag, length } = header;
        if !self.is_only_relayed(header) {
            let Some(body) = header.body(input, length) else {
                return Ok(0);
            };
            return self.handle(tag, body).map(|()| header.size());
        }
        let mut is_dropped = self.review.drops(tag);
        if matches!(tag, NOTICE_RESPONSE | ERROR_RESPONSE) {
            // Either may be long because it quotes a statement. Its SQLSTATE comes first, so read
            // only the start.
            let Some(head) = header.body(input, limits::HEAD_BYTES) else {
                return Ok(0);
            };
            match tag {
                NOTICE_RESPONSE => is_dropped = self.note_change(head),
                _ => self.note_error(&ErrorResponse::read(head)),
            }
        }
        self.transaction.has_rows |= tag == DATA_ROW;
        if tag == PORTAL_SUSPENDED && self.is_checked() {
            self.note_read();
            let search = self.unanswered.front().and_then(Sent::search);
            self.transaction
                .doubts
                .extend(search.and_then(Doubt::of_suspended));
        }
        if !is_dropped {
            let output = self.output_for(tag, length);
            output.extend_from_slice(&input[..HEADER_BYTES]);
        }
        self.follow(tag, &[]);
        self.server_rest = Rest {
            bytes: length,
            is_dropped,
        };
        Ok(HEADER_BYTES)
    }

    /// Whether the message is passed on without being read to its end.
    fn is_only_relayed(&self, header: Header) -> bool {
        let owner = self.unanswered.front().map(|sent| &sent.owner);
        let is_long = header.length > limits::HEAD_BYTES;
        match header.tag {
            _ if self.login.is_some() => false,
            NOTICE_RESPONSE => is_long,
            ERROR_RESPONSE if !is_long => false,
            NOTIFICATION_RESPONSE | PARAMETER_STATUS | COMMAND_COMPLETE | READY_FOR_QUERY => false,
            _ => matches!(owner, None | Some(Owner::Client)),
        }
    }

    /// Returns whether the notice is the capture's announcement of a change, and records it if so.
    fn note_change(&mut self, notice: &[u8]) -> bool {
        if field(notice, b'C') != Some(codes::FIRST_CHANGE) {
            return false;
        }
        let transaction = &mut self.transaction;
        transaction.has_changes = true;
        match field(notice, b'D') {
            Some(image) if transaction.images.len() < limits::IMAGE_BYTES => {
                transaction.images += image
            }
            _ => transaction.is_unforeseeable = true,
        }
        true
    }

    /// Returns whether the notice makes the outcome of a branch's commit unknown, and fails that
    /// commit if so. Without an XID, the client gets the warning, as on a direct connection.
    fn note_unreplicated(&mut self, notice: &[u8]) -> bool {
        if let Some(commit) = &mut self.commit
            && commit.branch.is_some()
            && let Some(error) = ErrorResponse::of_unreplicated_commit(notice)
        {
            commit.error = Some(error);
            return true;
        }
        false
    }

    fn handle(&mut self, tag: u8, body: &[u8]) -> Result<(), ErrorResponse> {
        if let Some(login) = &mut self.login {
            if tag == READY_FOR_QUERY && self.rules.reads_wait() {
                state::announce_waiting_reads(&mut self.io.to_client);
            }
            login.relay(tag, body, &mut self.io.to_client)?;
            match tag {
                BACKEND_KEY_DATA => self.cancel_key = Some(body.to_vec()),
                READY_FOR_QUERY => self.login = None,
                _ => {}
            }
            return Ok(());
        }
        if tag == NOTICE_RESPONSE && (self.note_change(body) || self.note_unreplicated(body)) {
            return Ok(());
        }
        let error = (tag == ERROR_RESPONSE).then(|| ErrorResponse::read(body));
        let refusal = error.as_ref().and_then(guard::explain);
        if let Some(refusal) = &refusal {
            self.rules.note_refused_write(refusal);
        }
        let body = refusal.as_ref().map_or(body, ErrorResponse::body);
        let sent = self.unanswered.front();
        let is_join = sent.is_some_and(|sent| matches!(sent.effect, Effect::Joined(_)));
        match (sent.map_or(&Owner::Client, |sent| &sent.owner), tag) {
            // These messages belong to no statement, so they are never buffered or discarded.
            (_, NOTICE_RESPONSE | NOTIFICATION_RESPONSE | PARAMETER_STATUS) => {
                message::write(&mut self.io.to_client, tag, &[body]);
            }
            (Owner::Client | Owner::Shortcut { .. }, READY_FOR_QUERY) => {
                self.end_batch(body);
                return Ok(());
            }
            (&Owner::Shortcut { is_check }, ERROR_RESPONSE) => {
                self.fail_shortcut(ErrorResponse::read(body), is_check)?;
            }
            (Owner::Client, _) | (Owner::Ahead { .. }, ERROR_RESPONSE) => {
                self.examine(tag, body);
                message::write(self.output_for(tag, body.len()), tag, &[body]);
                let is_doubted =
                    matches!(self.transaction.doubts.last(), Some(Doubt::Duplicate(_)));
                if tag == ERROR_RESPONSE && !is_doubted {
                    self.release_buffered();
                }
            }
            (Owner::Ahead { .. }, DATA_ROW) if is_join => {
                let columns = message::columns(body);
                self.transaction.backend = columns.first().and_then(|id| id.parse().ok());
                if let Some(backend) = self.transaction.backend {
                    self.rules.note(Event::Backend(backend));
                }
                if let [_, .., isolation] = &columns[..] {
                    self.rules.note(Event::Isolation(isolation));
                }
                if let Ok([_, snapshot, _]) = <[String; 3]>::try_from(columns) {
                    self.note_snapshot(snapshot);
                }
            }
            (Owner::Refusal(error), ERROR_RESPONSE) => {
                let error = error.clone();
                if guard::is_unmarked_write(&error) {
                    self.rules.note_refused_write(&error);
                }
                self.note_error(&error);
                self.release_buffered();
                error.write(&mut self.io.to_client);
            }
            (Owner::Commit, _) => match (&mut self.commit, tag) {
                (Some(commit), DATA_ROW) => commit.rows.push(message::columns(body)),
                (Some(commit), PARAMETER_DESCRIPTION) => commit.types = body.to_vec().into(),
                // After a fatal error, the outcome stays unknown whatever follows.
                (Some(commit), ERROR_RESPONSE)
                    if !commit.error.as_ref().is_some_and(ErrorResponse::is_fatal) =>
                {
                    commit.error = Some(ErrorResponse::read(body))
                }
                _ => {}
            },
            (
                Owner::Ahead { .. } | Owner::Refusal(_) | Owner::Shortcut { .. } | Owner::Nobody,
                _,
            ) => {}
        }
        self.follow(tag, body);
        Ok(())
    }

    /// Handles a ReadyForQuery that the client is waiting for.
    fn end_batch(&mut self, status: &[u8]) {
        let begin = std::mem::take(&mut self.transaction.begin);
        self.follow(READY_FOR_QUERY, status);
        match &self.shortcut {
            // The client's Query has ended, and the shortcut's responses follow.
            Some(_)
                if self
                    .unanswered
                    .iter()
                    .any(|sent| sent.tag == frontend::SYNC) => {}
            Some(_) => self.end_shortcut(),
            None if begin == Begin::Sent && status == b"I" => self.replace_failed_begin(),
            None => self.ready_for_client(),
        }
    }

    /// Inspects a command tag or an error on its way to the client. Records whether rows were read,
    /// and whether another transaction's rollback could invalidate the response.
    fn examine(&mut self, tag: u8, body: &[u8]) {
        if matches!(body, b"DEALLOCATE ALL\0" | b"DISCARD ALL\0") {
            self.prepared.clear();
        }
        if tag == ERROR_RESPONSE {
            self.note_error(&ErrorResponse::read(body));
        }
        if body == b"SAVEPOINT\0" && self.transaction.joined.xid().is_none() {
            self.transaction.writes.note_early_savepoint();
        }
        if !self.is_checked() {
            return;
        }
        let sent = self.unanswered.front();
        let doubt = if tag == COMMAND_COMPLETE {
            if let Some(xid) = self.transaction.joined.xid() {
                let Transaction {
                    writes,
                    has_changes,
                    ..
                } = &mut self.transaction;
                // Only the capture knows of a write inside a function.
                let is_first_change = *has_changes && !writes.has_written();
                writes.note_tag(
                    xid,
                    body,
                    is_first_change || sent.is_some_and(Sent::is_write),
                );
                if !*has_changes && self.rules.is_captured() {
                    writes.note_nothing_lasting();
                }
            }
            let mut later = self.unanswered.iter().skip(1);
            let mut is_latest =
                || later.all(|it| matches!(it.tag, frontend::CLOSE | frontend::SYNC));
            match body {
                b"INSERT 0 0\0" if is_latest() => self.rules.note(Event::NothingInserted),
                b"SAVEPOINT\0" => self.rules.note(Event::Savepoint),
                b"RELEASE\0" => self.rules.note(Event::Release),
                b"ROLLBACK\0" if is_latest() => self.rules.note(Event::RolledBack),
                _ => {}
            }
            let has_rows = std::mem::take(&mut self.transaction.has_rows);
            if has_rows || READS.iter().any(|read| body.starts_with(read)) {
                self.note_read();
            }
            Doubt::of(sent.and_then(Sent::search), body)
        } else {
            let error = ErrorResponse::read(body);
            // If an autocommit transaction fails after its statements have completed, it will not
            // commit, so the client must not get their buffered results.
            let comes_late = sent.is_none_or(|sent| ends_with_ready(sent.tag));
            if self.transaction.is_wrapped && (comes_late || error.is_fatal()) {
                self.discard_buffered();
            }
            (error.code() == codes::UNIQUE_VIOLATION).then_some(Doubt::Duplicate(error))
        };
        let doubts = &mut self.transaction.doubts;
        doubts.extend(doubt.filter(|doubt| doubts.last() != Some(doubt)));
    }

    fn note_read(&self) {
        if let (Some(xid), Some(snapshot)) = (self.transaction.joined.xid(), self.snapshot()) {
            self.rules.note_read(xid, snapshot);
        }
    }

    /// Sends ReadyForQuery to the client, after uncertain responses are rechecked and any
    /// transaction that the proxy opened for autocommit statements has ended.
    pub(super) fn ready_for_client(&mut self) {
        if self.start_review() {
            return;
        }
        let (is_wrapped, has_failed) = (
            self.transaction.is_wrapped && !self.script.goes_on(),
            self.transaction.status == Status::Failed,
        );
        let has_doubts = self
            .transaction
            .doubts
            .iter()
            .any(|doubt| doubt.is_due(has_failed));
        if is_wrapped && self.start_commit(Trigger::Autocommit) {
            self.transaction.is_wrapped = false;
        } else if has_doubts && self.start_commit(Trigger::Doubts) {
            // Nothing to send yet: `end_commit` calls this method again after the responses are
            // rechecked.
        } else if is_wrapped {
            // A plain COMMIT ends the transaction that the proxy opened: either the transaction has
            // failed and is rolled back, or it needs no checks.
            self.transaction.is_wrapped = false;
            self.send_command("COMMIT", &Owner::Ahead { of_query: false }, Effect::None);
            self.send_sync(&Owner::Client);
        } else {
            self.reply_ready();
        }
    }

    /// Updates the tracked state of the server. Only ReadyForQuery and CommandComplete need the
    /// body.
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
        let is_complete = completes(sent.tag, tag);
        // A Query ends with ReadyForQuery even if it fails, so a command tag marks its success.
        // After a COPY's tag, the same Query may still start another COPY.
        let has_succeeded = if ends_with_ready(sent.tag) {
            tag == COMMAND_COMPLETE && !sent.may_copy()
        } else {
            is_complete
        };
        if has_succeeded {
            let created = sent.creates.take().filter(|_| !self.buffered.is_empty());
            self.buffered.parsed.extend(created);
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
            Effect::Joined(scope) => {
                (transaction.joined, transaction.status) = (scope, Status::Open)
            }
            Effect::Ran(Statement::Begin) => {
                // As in PostgreSQL, the statements before the BEGIN become part of the explicit
                // block.
                transaction.is_wrapped = false;
                transaction.begin = Begin::Settled;
                transaction.status = Status::Open;
            }
            Effect::Ran(Statement::RollbackTo) => {
                transaction.status = Status::Open;
                transaction.writes.note_recovery();
            }
            Effect::Ran(Statement::Commit | Statement::Rollback) => {
                self.release_buffered();
                self.end_transaction();
            }
            Effect::Ran(Statement::Deallocate(name)) => self.names.deallocate(name.as_deref()),
            Effect::Ran(_) | Effect::None => {}
        }
    }

    fn end_transaction(&mut self) {
        self.losses.extend(self.transaction.writes.end());
        self.rules.note(Event::End);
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
        // The error may mean that one of the proxy's prepared statements is missing on the server,
        // or make the server skip its Parse. Prepare them all again when they are next needed.
        if self
            .unanswered
            .iter()
            .any(|sent| sent.owner != Owner::Client)
        {
            self.prepared.clear();
        }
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
