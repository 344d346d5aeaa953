//! Waits for the current server, and handles its messages.

use std::sync::Arc;

use bytes::{Buf as _, BytesMut};

use super::{
    Connection, Place, Step, Stop,
    local::{Local, Status},
    output::{Effect, Owner, Sent},
};
use crate::{
    ErrorResponse, codes,
    held::{
        Cursor, Event, Host, Kind, Sql, Wait,
        locks::SessionLocks,
        server::{Parsed, Prepared},
        settings::{self, Change},
        sql::mentions,
    },
    limits,
    message::{self, Header, backend::*, frontend},
    queue::{completes, ends_with_ready},
    state,
};

/// The errors with which the server interrupts a statement.
const ENDS_OF_WAITS: [&str; 3] = [
    codes::QUERY_CANCELED,
    codes::LOCK_NOT_AVAILABLE,
    codes::DEADLOCK_DETECTED,
];

impl<H: Host> Connection<'_, H> {
    /// Does I/O until something happens. Returns whether the turn is wanted. `awaits_client` means
    /// that the connection needs the client's next message, however long that is.
    pub(super) async fn exchange(&mut self, awaits_client: bool) -> Step<bool> {
        let is_held = self.servers.branch().is_some();
        let (local, server) = (&self.local, &mut self.servers.current().pipe);
        let is_short = |buffer: &BytesMut| buffer.len() < limits::BUFFERED_BYTES;
        let is_between_batches = awaits_client && !self.batch.is_open;
        let wait = Wait {
            // The limit for the client's output is higher, because a client may write all its
            // requests before it reads.
            reads_client: is_short(&server.output)
                && self.client.output.len() < 4 * limits::BUFFERED_BYTES
                && (awaits_client || is_short(&self.client.input)),
            reads_server: is_short(&self.client.output),
            is_held,
            is_busy: !self.batch.unanswered.is_empty(),
            may_yield: is_between_batches
                && is_held
                && local.status == Status::Open
                && !local.has_refused_to_yield,
            is_idle: is_between_batches
                && local.status == Status::Idle
                && self.client.input.is_empty(),
        };
        match self.host.exchange(&mut self.client, server, wait).await {
            Event::Io => Ok(false),
            Event::Wanted => Ok(true),
            Event::LockTimeout => {
                self.batch.has_lock_timeout = true;
                Ok(false)
            }
            Event::RolledBack(error) => {
                self.lose(&error, false);
                Ok(false)
            }
            Event::Stopping => {
                Err(ErrorResponse::fatal(codes::ADMIN_SHUTDOWN, "the proxy is stopping").into())
            }
        }
    }

    /// Handles the messages that the current server has sent.
    pub(super) fn receive(&mut self) -> Step {
        loop {
            let sent = self
                .batch
                .unanswered
                .pop_front_if(|sent| matches!(sent.owner, Owner::Reply(_)));
            if let Some(Sent {
                owner: Owner::Reply(bytes),
                ..
            }) = sent
            {
                self.release_withheld();
                self.client.output.extend_from_slice(&bytes);
                continue;
            }
            let server = &mut self.servers.current().pipe;
            match message::take(&mut server.input)? {
                Some((tag, body)) => self.handle_response(tag, body)?,
                None if server.is_gone => self.server_is_gone(None)?,
                None => return Ok(()),
            }
        }
    }

    fn server_is_gone(&mut self, error: Option<ErrorResponse>) -> Step {
        let why = error
            .as_ref()
            .map_or("its connection was closed", ErrorResponse::message);
        match self.servers.current {
            Place::Own => Err(Stop::Close(error)),
            Place::Held(_) => {
                let message = format!(
                    "the held session is lost, so the global transaction rolls back: {why}"
                );
                self.lose(
                    &ErrorResponse::new(codes::TRANSACTION_ROLLBACK, &message),
                    false,
                );
                Ok(())
            }
            // A local commit may have been under way, so only a lost connection tells the truth.
            Place::Peer(_) => {
                let message = format!(
                    "the proxy that holds this global transaction's session is lost: {why}"
                );
                Err(ErrorResponse::fatal(codes::CONNECTION_FAILURE, &message).into())
            }
        }
    }

    /// Waits until the server has answered everything, or expects the data of a COPY.
    pub(super) async fn drain(&mut self) -> Step {
        self.send_flush();
        loop {
            self.receive()?;
            if self.batch.unanswered.is_empty() || self.batch.is_copying {
                return Ok(());
            }
            self.exchange(false).await?;
        }
    }

    /// Like [`drain`](Self::drain), but relays a COPY to its end, and fails if the batch has.
    pub(super) async fn settle(&mut self) -> Step {
        self.drain().await?;
        while self.batch.is_copying {
            self.relay_copy().await?;
            self.drain().await?;
        }
        self.batch
            .error
            .as_ref()
            .map_or(Ok(()), |_| Err(Stop::Skip))
    }

    /// Ends what the current server has got with a Sync, and settles it.
    pub(super) async fn sync(&mut self) -> Step {
        if self.batch.is_unsynced {
            self.send(frontend::SYNC, &[], Owner::Proxy, Effect::None);
        }
        self.settle().await
    }

    /// Returns the client's next message, or `None` if something else has happened first.
    pub(super) async fn poll_client(&mut self) -> Step<Option<(u8, BytesMut)>> {
        let dropped = self.refused_bytes.min(self.client.input.len());
        self.client.input.advance(dropped);
        self.refused_bytes -= dropped;
        if let Some(header) = Header::read(&self.client.input)? {
            header.check_from_client()?;
            let is_text = matches!(header.tag, frontend::QUERY | frontend::PARSE);
            if is_text && header.length > limits::MAX_STATEMENT_BYTES && self.scope.is_guarded() {
                self.refused_bytes = header.size();
                return Ok(Some((header.tag, BytesMut::new())));
            }
        }
        let is_behind = self.batch.unanswered.len() >= limits::MAX_UNANSWERED;
        if is_behind {
            self.send_flush();
        } else if let Some(message) = message::take(&mut self.client.input)? {
            return Ok(Some(message));
        } else if self.client.is_gone {
            return Err(Stop::Close(None));
        }
        self.batch.awaits_client = true;
        let is_wanted = self.exchange(!is_behind).await;
        let received = self.receive();
        self.batch.awaits_client = false;
        self.local.has_refused_to_yield |= is_wanted?;
        received?;
        Ok(None)
    }

    async fn relay_copy(&mut self) -> Step {
        while self.batch.is_copying {
            match self.poll_client().await? {
                // During a COPY the server ignores a Sync, and the client sends another afterwards.
                None | Some((frontend::SYNC | frontend::FLUSH, _)) => {}
                Some((
                    tag @ (frontend::COPY_DATA | frontend::COPY_DONE | frontend::COPY_FAIL),
                    body,
                )) => {
                    message::write(&mut self.servers.current().pipe.output, tag, &[&body]);
                    self.batch.is_copying = tag == frontend::COPY_DATA;
                    self.batch.needs_flush = self.batch.is_unsynced;
                }
                Some((frontend::TERMINATE, _)) => return Err(Stop::Close(None)),
                Some(_) => {
                    return Err(message::damaged(
                        "the client sent a statement during COPY FROM STDIN",
                    )
                    .into());
                }
            }
        }
        Ok(())
    }

    fn handle_response(&mut self, tag: u8, body: BytesMut) -> Step {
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
        if is_complete {
            self.batch.unanswered.pop_front();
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
            self.note_success(&sql, body);
            self.has_run(&sql);
        }
    }

    /// Records what a statement that has succeeded on the current server has changed.
    fn has_run(&mut self, sql: &Arc<Sql>) {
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
        local.apply(sql);
        for set in &sql.sets {
            self.settings.note(&Change::new(set, &[]));
        }
        if let Some(branch) = self.servers.branch() {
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
            (_, Status::Idle) if local.place == Some(current) => *local = Local::default(),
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
            Some(Owner::Probe) if !ENDS_OF_WAITS.contains(&error.code()) => {}
            _ if self.batch.has_lock_timeout && error.code() == codes::QUERY_CANCELED => {
                let message = "the statement has waited for a lock for all of the proxy's \
                               --lock-wait, which lock_timeout can only shorten; see `accede tx why`";
                self.report(&ErrorResponse::new(codes::LOCK_NOT_AVAILABLE, message));
            }
            Some(Owner::Refusal(own)) if error.code() == codes::SYNTAX_ERROR => self.report(&own),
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
        if self.batch.is_open {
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
