//! Handles the current server's messages.

use std::sync::Arc;

use bytes::BytesMut;

use super::{
    Connection, Place, Step,
    batch::Nowait,
    local::Status,
    output::{Effect, Owner, Sent},
};
use crate::{
    ErrorResponse, codes,
    held::{
        Access, Cursor, Host, Kind, Sql,
        locks::SessionLocks,
        server::{Parsed, Prepared},
        settings::{self, Change},
        sql::mentions,
    },
    message::{self, backend::*, frontend},
    queue::{completes, ends_with_ready},
    state,
};

/// The errors with which the server interrupts a statement.
const ENDS_OF_WAITS: [&str; 4] = [
    codes::SERIALIZATION_FAILURE,
    codes::QUERY_CANCELED,
    codes::LOCK_NOT_AVAILABLE,
    codes::DEADLOCK_DETECTED,
];

impl<H: Host> Connection<'_, H> {
    pub(super) fn handle_response(&mut self, tag: u8, body: BytesMut) -> Step {
        let sent = self.batch.unanswered.front();
        let owner = sent.map_or(&Owner::Client, |sent| &sent.owner);
        let is_complete = sent.is_some_and(|sent| completes(sent.tag, tag));
        if let (Some(Effect::Describes(prepared)), ROW_DESCRIPTION) =
            (sent.map(|sent| &sent.effect), tag)
            && !prepared.is_described_by(&body)
        {
            self.batch.unanswered.pop_front();
            // The client would decode the rows wrongly. The statement is already running, so only a
            // lost connection tells the truth about it.
            let message =
                "cached plan must not change result type; connect and prepare the statement again";
            return Err(ErrorResponse::fatal(codes::FEATURE_NOT_SUPPORTED, message).into());
        }
        match (owner, tag) {
            (_, ERROR_RESPONSE) => return self.handle_error(ErrorResponse::read(&body)),
            (_, PARAMETER_STATUS) if state::is_announcement(&body) => {
                message::write(&mut self.client.output, tag, &[&body]);
            }
            (_, PARAMETER_STATUS) => self.servers.current().note_parameter(&body),
            (Owner::Nobody, READY_FOR_QUERY) => {}
            (_, READY_FOR_QUERY) => self.handle_ready(&body),
            (Owner::Evidence, _) if tag != NOTIFICATION_RESPONSE => {
                if let Some(evidence) = &mut self.batch.evidence {
                    evidence.add(tag, &body);
                }
            }
            (Owner::Probe, NOTICE_RESPONSE) => {}
            (Owner::Probe, DATA_ROW) => self.batch.probed = message::columns(&body).pop(),
            (Owner::ClientLater, COMMAND_COMPLETE) => {
                self.release_withheld();
                self.handle_result(tag, &body);
                self.batch.withheld = Some(body);
            }
            (Owner::Client | Owner::ClientLater, _)
            | (Owner::Columns, ROW_DESCRIPTION)
            | (_, NOTICE_RESPONSE | NOTIFICATION_RESPONSE) => {
                self.tell(tag, &body);
                self.handle_result(tag, &body);
            }
            (_, DATA_ROW) => self.handle_own_row(&body),
            (_, COPY_IN_RESPONSE) => self.batch.is_copying = true,
            _ => {}
        }
        if is_complete
            && let Some(sent) = self.batch.unanswered.pop_front()
            && let (Effect::Commits, Some(branch)) = (sent.effect, self.servers.branch())
        {
            branch.postponed = &[];
        }
        Ok(())
    }

    fn handle_own_row(&mut self, body: &[u8]) {
        let row = message::columns(body);
        match self
            .batch
            .unanswered
            .front_mut()
            .map(|sent| &mut sent.effect)
        {
            Some(Effect::Settings(names)) => {
                let values = settings::from_row(std::mem::take(names), &row);
                self.local
                    .session_settings
                    .push((self.local.savepoints.len(), values));
            }
            Some(Effect::Work) => {
                self.local.has_work |= row.first().is_none_or(|has_written| has_written != "f");
                if let (Some(branch), Some("t")) =
                    (self.servers.branch(), row.get(1).map(String::as_str))
                {
                    branch.has_advisory_locks = true;
                }
            }
            _ => self.batch.row = row,
        }
    }

    /// Follows the results of the client's statements.
    fn handle_result(&mut self, tag: u8, body: &[u8]) {
        self.batch.is_copying |= tag == COPY_IN_RESPONSE;
        let Some(Sent {
            effect: Effect::Runs(statements),
            ..
        }) = self.batch.unanswered.front_mut()
        else {
            return;
        };
        if tag == DATA_ROW
            && let Some(advisory) = statements.front().and_then(|sql| sql.effects.advisory())
        {
            self.locks.count(advisory, body, self.servers.current.xid());
            if let (Some(branch), Some(locks)) = (self.servers.branch(), &self.locks.held) {
                branch.locker = Arc::downgrade(&locks.token);
            }
        } else if tag == COMMAND_COMPLETE
            && let Some(sql) = statements.pop_front()
        {
            self.note_cost(&sql, body);
            self.note_success(&sql, body);
            self.has_run(&sql);
        }
    }

    /// Records what a statement that has succeeded on the current server has changed.
    pub(super) fn has_run(&mut self, sql: &Arc<Sql>) {
        // A COMMIT or SAVEPOINT earlier in the batch may have outdated what was noted when this
        // statement was sent.
        let local = &mut self.local;
        local.access = local.access.max(sql.access);
        local.is_pinned |=
            !sql.sets.is_empty() && (!local.has_changed_settings || !local.savepoints.is_empty());
        local.is_pinned |= sql.kind == Kind::Listen && local.place == Some(Place::Own);
        if !self.batch.is_aside && !matches!(sql.kind, Kind::Listen | Kind::DiscardAll) {
            local.place.get_or_insert(self.servers.current);
        }
        let had_locks = local.access > Access::Read;
        local.apply(sql);
        if self.servers.current == Place::Own && had_locks && local.access <= Access::Read {
            self.unlocked_at = self.host.now();
        }
        for set in &sql.sets {
            self.settings.note(&Change::new(set, &[]));
        }
        if let Some(branch) = self.servers.branch() {
            branch.has_rolled_back |= matches!(sql.kind, Kind::RollbackTo(_));
            let tables = &mut branch.temporary_tables;
            tables.retain(|name, _| sql.kind != Kind::Drop || !mentions(&sql.text, name));
            tables.extend(
                sql.effects
                    .kept_tables
                    .iter()
                    .map(|name| (name.clone(), self.id)),
            );
            if let Some(Cursor::Close(closed)) = &sql.cursor {
                branch
                    .held_cursors
                    .retain(|name, _| closed.as_ref().is_some_and(|closed| closed != name));
            }
        }
        match sql.requires_xid {
            Some(true) => (self.requires_xid, self.local.is_ordinary) = (true, false),
            Some(false) => self.local.is_ordinary = true,
            None => {}
        }
        match &sql.kind {
            Kind::Prepare(name, sql) => {
                let prepared = Prepared::new(Arc::clone(sql), None);
                self.statements.insert(name.clone(), Arc::clone(&prepared));
                self.servers
                    .current()
                    .statements
                    .insert(name.clone(), Parsed::Client(prepared));
            }
            Kind::Deallocate(Some(name)) => {
                self.forget_statement(name);
                self.servers.current().statements.remove(name);
            }
            Kind::Deallocate(None) | Kind::DiscardAll => {
                let names: Vec<_> = self
                    .statements
                    .keys()
                    .filter(|name| !name.is_empty())
                    .cloned()
                    .collect();
                for name in names {
                    self.forget_statement(&name);
                }
                // The statement that did this may be one of the proxy's, whose name is in use again.
                let statements = &mut self.servers.current().statements;
                statements
                    .retain(|name, parsed| name.is_empty() || matches!(parsed, Parsed::Unknown));
            }
            _ => {}
        }
        if sql.kind == Kind::DiscardAll {
            self.settings.discard();
            self.local_reads_wait = true;
            self.servers.peer = None;
            // What the client has left on a held session now counts as another client's.
            self.id = self.host.new_id();
            self.servers.own.settings = Some(self.settings.version);
            (self.locks, self.has_temporary_tables) = (SessionLocks::default(), false);
        }
    }

    /// Takes the transaction status from a server that runs the local transaction as it is.
    fn handle_ready(&mut self, body: &[u8]) {
        let (current, local) = (self.servers.current, &mut self.local);
        let status = match body {
            b"I" => Status::Idle,
            b"T" => Status::Open,
            _ => Status::Failed,
        };
        match (current, status) {
            (Place::Held(_), Status::Idle) => {
                let message = "the held session's transaction has ended unexpectedly, so the global \
                               transaction rolls back";
                self.lose(
                    &ErrorResponse::new(codes::TRANSACTION_ROLLBACK, message),
                    false,
                );
            }
            (Place::Held(_), _) => {}
            (_, Status::Idle) if local.place == Some(current) => {
                if std::mem::take(local).access > Access::Read {
                    self.unlocked_at = self.host.now();
                }
            }
            (_, Status::Idle) => {}
            _ => (local.status, local.place) = (status, Some(current)),
        }
    }

    fn handle_error(&mut self, error: ErrorResponse) -> Step {
        if error.is_fatal() {
            return self.server_is_gone(Some(error));
        }
        let failed = self.batch.unanswered.front();
        let is_query = failed.is_some_and(|sent| ends_with_ready(sent.tag));
        match failed.map(|sent| sent.owner.clone()) {
            Some(Owner::Nobody) => {}
            Some(Owner::Probe)
                if self.batch.nowait == Nowait::Added
                    && error.code() == codes::LOCK_NOT_AVAILABLE =>
            {
                self.batch.nowait = Nowait::Refused;
            }
            Some(Owner::Probe | Owner::Evidence) if !ENDS_OF_WAITS.contains(&error.code()) => {}
            _ if self.batch.has_lock_timeout && error.code() == codes::QUERY_CANCELED => {
                let message = "the statement has waited for a lock for all of the proxy's \
                               --lock-wait, which lock_timeout can only shorten; see `accede tx why`";
                self.report(&ErrorResponse::new(codes::LOCK_NOT_AVAILABLE, message));
            }
            Some(Owner::Refusal(own)) if error.code() == codes::SYNTAX_ERROR => self.report(&own),
            // A lock timeout points at a table in FROM, which follows the added column.
            Some(Owner::Evidence) => {
                let added = self.batch.evidence.as_ref().map(|it| it.added_characters);
                self.report(&error.clone().moved_back(added.unwrap_or(0)));
            }
            _ => self.report(&error),
        }
        if !self.doom_after(&error) && !is_query {
            // After an error in the extended protocol, the server skips everything up to a Sync.
            let unanswered = &self.batch.unanswered;
            let is_sync =
                |sent: &Sent| sent.tag == frontend::SYNC && !matches!(sent.owner, Owner::Reply(_));
            self.skip(
                unanswered
                    .iter()
                    .position(is_sync)
                    .unwrap_or(unanswered.len()),
            );
        }
        Ok(())
    }

    /// Forgets the oldest unanswered messages, and takes back what they would have changed.
    pub(super) fn skip(&mut self, count: usize) {
        self.batch.is_copying = false;
        for sent in self.batch.unanswered.drain(..count).rev() {
            let name = match sent.effect {
                Effect::Names(name) => name,
                Effect::Replaces(name, before) => {
                    match before {
                        Some(before) => self.statements.insert(name.clone(), before),
                        None => self.statements.remove(&name),
                    };
                    name
                }
                // The server stays idle, which must not end the client's transaction: its next
                // statements would commit one by one.
                Effect::Resumes => {
                    self.local.place = None;
                    self.local.savepoints.clear();
                    continue;
                }
                _ => continue,
            };
            self.servers
                .current()
                .statements
                .insert(name, Parsed::Unknown);
        }
    }

    /// Fails the batch. Only its first error reaches the client.
    pub(super) fn report(&mut self, error: &ErrorResponse) {
        self.batch.is_copying = false;
        if self.batch.error.is_some() {
            return;
        }
        self.batch.error = Some(error.clone());
        if self.batch.phase.is_in_batch() {
            self.batch.withheld = None;
            error.write(&mut self.client.output);
            self.note_error(error);
            self.local.fail();
        } else {
            self.local.lost = Some(error.clone());
        }
    }

    /// Tells the client of the parameters that have changed.
    pub(super) fn report_parameters(&mut self) {
        let (settings, server) = (&self.settings, self.servers.current());
        // Between local transactions, the client's own session may not have caught up yet.
        let is_behind = self.local.place.is_none() && server.settings != Some(settings.version);
        if !is_behind && server.parameters == self.parameters {
            return;
        }
        for (name, reported) in &server.parameters {
            let key = String::from_utf8_lossy(name).to_ascii_lowercase();
            let newer = settings
                .values
                .get(&key)
                .filter(|value| is_behind && settings.initial.get(&key) != Some(value));
            let value: &[u8] = newer.map_or(reported, |value| value);
            if self
                .parameters
                .insert(name.clone(), value.into())
                .as_deref()
                != Some(value)
            {
                message::write(
                    &mut self.client.output,
                    PARAMETER_STATUS,
                    &[name, b"\0", value, b"\0"],
                );
            }
        }
    }
}
