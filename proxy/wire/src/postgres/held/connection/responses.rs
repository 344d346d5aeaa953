//! Handles the current server's messages.

use std::sync::Arc;

use bytes::BytesMut;

use super::{
    Connection, Place, Step,
    batch::Check,
    local::Status,
    pipeline::{Effect, Owner, Sent},
};
use crate::{
    ErrorResponse,
    postgres::{
        codes, guard,
        held::{
            Access, Host, Kind, Sql,
            locks::SessionLocks,
            server::{Parsed, Prepared},
            settings::{self, Change},
        },
        message::{self, backend::*},
        queue::{completes, ends_with_ready},
        state,
    },
};

/// The errors with which the server interrupts a statement.
const ENDS_OF_WAITS: [&str; 4] = [
    codes::SERIALIZATION_FAILURE,
    codes::QUERY_CANCELED,
    codes::LOCK_NOT_AVAILABLE,
    codes::DEADLOCK_DETECTED,
];

/// The hint for a lock timeout on a held session. Ordinary work gets the server's errors unchanged.
const LOCK_HINT: &str = "A global transaction keeps its locks until it ends. `accede tx list` shows the \
    open ones, and `accede tx why XID` says what each waits for.";

impl<H: Host> Connection<'_, H> {
    pub(super) fn handle_response(&mut self, tag: u8, body: BytesMut) -> Step {
        let sent = self.servers.pipeline.unanswered.front();
        let owner = sent.map_or(&Owner::Client, |sent| &sent.owner);
        let is_complete = sent.is_some_and(|sent| completes(sent.tag, tag));
        if let (Some(Effect::Describes(prepared)), ROW_DESCRIPTION) =
            (sent.map(|sent| &sent.effect), tag)
            && !prepared.is_described_by(&body)
        {
            self.servers.pipeline.unanswered.pop_front();
            // The client would decode the rows wrongly. The statement is already running, so only a
            // lost connection tells the truth about it.
            let message =
                "cached plan must not change result type; connect and prepare the statement again";
            return Err(ErrorResponse::fatal(codes::FEATURE_NOT_SUPPORTED, message).into());
        }
        match (owner, tag) {
            (_, ERROR_RESPONSE) => return self.handle_error(ErrorResponse::read(&body)),
            (_, PARAMETER_STATUS) if state::is_announcement(&body) => {
                message::write(&mut self.client.pipe.output, tag, &[&body]);
            }
            (_, PARAMETER_STATUS) => self.servers.current().note_parameter(&body),
            (Owner::Nobody, READY_FOR_QUERY) => {}
            (_, READY_FOR_QUERY) => self.handle_ready(&body),
            (Owner::Evidence, _) if tag != NOTIFICATION_RESPONSE => {
                if let Check::Evidence(evidence) = &mut self.batch.check {
                    evidence.add(tag, &body);
                }
            }
            (Owner::Probe, NOTICE_RESPONSE) => {}
            (Owner::Probe, DATA_ROW) => {
                let value = message::columns(&body).pop();
                self.batch.check = value.map_or(Check::None, Check::Found);
            }
            (Owner::ClientLater, COMMAND_COMPLETE) => {
                self.handle_result(tag, &body);
                self.client.withhold(body);
            }
            (Owner::Client | Owner::ClientLater, _)
            | (Owner::Columns, ROW_DESCRIPTION)
            | (_, NOTICE_RESPONSE | NOTIFICATION_RESPONSE) => {
                self.client.tell(tag, &body);
                self.handle_result(tag, &body);
            }
            (_, DATA_ROW) => self.handle_own_row(&body),
            (_, COPY_IN_RESPONSE) => self.servers.pipeline.is_copying = true,
            _ => {}
        }
        if is_complete
            && let Some(sent) = self.servers.pipeline.unanswered.pop_front()
            && let (Effect::Commits, Some(branch)) = (sent.effect, self.servers.branch())
        {
            branch.postponed = &[];
        }
        Ok(())
    }

    fn handle_own_row(&mut self, body: &[u8]) {
        let row = message::columns(body);
        match self
            .servers
            .pipeline
            .unanswered
            .front_mut()
            .map(|sent| &mut sent.effect)
        {
            Some(Effect::Settings(names)) => {
                let values = settings::from_row(std::mem::take(names), &row);
                self.local
                    .settings
                    .session_values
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
        self.servers.pipeline.is_copying |= tag == COPY_IN_RESPONSE;
        let Some(Sent {
            effect: Effect::Runs(statements),
            ..
        }) = self.servers.pipeline.unanswered.front_mut()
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
        local.note_snapshot_of(sql);
        local.is_pinned |=
            !sql.sets.is_empty() && (!local.settings.is_changed || !local.savepoints.is_empty());
        local.is_pinned |= sql.kind == Kind::Listen && local.place == Some(Place::Own);
        if !self.batch.is_aside && !matches!(sql.kind, Kind::Listen | Kind::DiscardAll) {
            local.place.get_or_insert(self.servers.current);
        }
        let had_locks = local.access > Access::Read;
        local.apply(sql);
        if self.servers.current == Place::Own && had_locks && local.access <= Access::Read {
            self.own.unlocked_at = self.host.now();
        }
        for set in &sql.sets {
            self.settings.note(&Change::new(set, &[]));
        }
        if let Some(branch) = self.servers.branch() {
            branch.note_success(sql, self.id);
        }
        if let Some(requires_xid) = sql.requires_xid {
            self.scope.requires_xid |= requires_xid;
            self.local.is_ordinary = !requires_xid;
        }
        self.follow_prepared_statements(&sql.kind);
        if sql.kind == Kind::DiscardAll {
            self.discard_all();
        }
    }

    /// Follows the SQL statements that prepare or deallocate a statement.
    fn follow_prepared_statements(&mut self, kind: &Kind) {
        match kind {
            Kind::Prepare(name, sql) => {
                let prepared = Prepared::new(Arc::clone(sql), None);
                self.statements.replace(name, Some(Arc::clone(&prepared)));
                let on_server = &mut self.servers.current().statements;
                on_server.insert(name.clone(), Parsed::Client(prepared));
            }
            Kind::Deallocate(Some(name)) => {
                self.forget_statement(name);
                self.servers.current().statements.remove(name);
            }
            Kind::Deallocate(None) | Kind::DiscardAll => {
                for name in self.statements.names() {
                    self.forget_statement(&name);
                }
                // The statement that did this may be one of the proxy's, whose name is in use again.
                let on_server = &mut self.servers.current().statements;
                on_server
                    .retain(|name, parsed| name.is_empty() || matches!(parsed, Parsed::Unknown));
            }
            _ => {}
        }
    }

    fn discard_all(&mut self) {
        self.settings.discard();
        self.scope.local_reads_wait = true;
        self.stale_reads.clear();
        self.servers.peer = None;
        // What the client has left on a held session now counts as another client's.
        self.id = self.host.new_id();
        self.servers.own.settings = Some(self.settings.version);
        self.locks = SessionLocks::default();
        self.own.has_temporary_tables = false;
    }

    /// Takes the transaction status from a server that runs the local transaction as it is.
    fn handle_ready(&mut self, body: &[u8]) {
        let current = self.servers.current;
        let local = &mut self.local;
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
                    self.own.unlocked_at = self.host.now();
                }
            }
            (_, Status::Idle) => {}
            _ => {
                local.status = status;
                local.place = Some(current);
            }
        }
    }

    fn handle_error(&mut self, error: ErrorResponse) -> Step {
        if error.is_fatal() {
            return self.server_is_gone(Some(error));
        }
        let failed = self.servers.pipeline.unanswered.front();
        let is_query = failed.is_some_and(|sent| ends_with_ready(sent.tag));
        match failed.map(|sent| sent.owner.clone()) {
            Some(Owner::Nobody) => {}
            Some(Owner::Probe)
                if matches!(self.batch.check, Check::Probe { has_nowait: true })
                    && error.code() == codes::LOCK_NOT_AVAILABLE =>
            {
                self.batch.check = Check::Locked;
            }
            Some(Owner::Probe | Owner::Evidence) if !ENDS_OF_WAITS.contains(&error.code()) => {}
            _ if self.batch.has_lock_timeout && error.code() == codes::QUERY_CANCELED => {
                let message = "the statement has waited for a lock for all of the proxy's \
                               --lock-wait, which lock_timeout can only shorten";
                self.report(
                    &ErrorResponse::new(codes::LOCK_NOT_AVAILABLE, message).with_hint(LOCK_HINT),
                );
            }
            Some(Owner::Refusal(own)) if error.code() == codes::SYNTAX_ERROR => {
                let with_table = guard::explain(&error).filter(|_| guard::is_unmarked_write(&own));
                self.report(&with_table.unwrap_or(own));
            }
            // A lock timeout points at a table in FROM, which follows the added column.
            Some(Owner::Evidence) => {
                let added = match &self.batch.check {
                    Check::Evidence(evidence) => evidence.added_characters,
                    _ => 0,
                };
                self.report(&error.clone().moved_back(added));
            }
            _ if error.code() == codes::LOCK_NOT_AVAILABLE
                && matches!(self.servers.current, Place::Held(_)) =>
            {
                self.report(&error.clone().with_hint(LOCK_HINT));
            }
            _ => self.report(guard::explain(&error).as_ref().unwrap_or(&error)),
        }
        if !self.doom_after(&error) && !is_query {
            self.skip(self.servers.pipeline.count_before_sync());
        }
        Ok(())
    }

    /// Forgets the oldest unanswered messages, and takes back what they would have changed.
    pub(super) fn skip(&mut self, count: usize) {
        self.servers.pipeline.is_copying = false;
        let skipped = Vec::from_iter(self.servers.pipeline.unanswered.drain(..count));
        for sent in skipped.into_iter().rev() {
            let name = match sent.effect {
                Effect::Names(name) => name,
                Effect::Replaces(name, before) => {
                    self.statements.replace(&name, before);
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
        self.servers.pipeline.is_copying = false;
        if self.batch.error.is_some() {
            return;
        }
        self.batch.error = Some(error.clone());
        if guard::is_unmarked_write(error) {
            self.host.note_refused_write(error);
        }
        if self.batch.phase.is_in_batch() {
            self.client.discard_withheld();
            error.write(&mut self.client.pipe.output);
            self.note_error(error);
            self.local.fail();
        } else {
            self.local.lost = Some(error.clone());
        }
    }

    /// Tells the client of the parameters that have changed.
    pub(super) fn report_parameters(&mut self) {
        let server = self.servers.current();
        // Between local transactions, the client's own session may not have caught up yet.
        let is_behind =
            self.local.place.is_none() && server.settings != Some(self.settings.version);
        self.client
            .report_parameters(&server.parameters, is_behind.then_some(&self.settings));
    }

    /// Answers the client in place of the server, after the responses that are still due.
    pub(super) fn reply(&mut self, tag: u8, body: &[u8], effect: Effect) {
        let unanswered = &mut self.servers.pipeline.unanswered;
        if unanswered.is_empty() {
            return self.client.tell(tag, body);
        }
        let mut bytes = BytesMut::new();
        message::write(&mut bytes, tag, &[body]);
        let owner = Owner::Reply(bytes);
        unanswered.push_back(Sent { tag, owner, effect });
    }
}
