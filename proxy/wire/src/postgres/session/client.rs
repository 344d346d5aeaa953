//! Handles the client's messages.

use super::{
    Lock, Rest, Session, Status,
    begin::{self, Begin},
    commit::Trigger,
    skip::Rewrite,
    turns::Turn,
};
use crate::{
    ErrorResponse, Event, Rules, Scope, Search, Statement, limits,
    postgres::{
        codes, guard,
        message::{Header, damaged, frontend::*, string},
        names::{Change, Space},
        queue::{Effect, Owner, ends_with_ready},
        state,
    },
    target,
};

/// What to do with a message from the client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Pass,
    /// The message is ignored, or the proxy answers it.
    Drop,
    /// The message waits for the server's outstanding responses.
    Wait,
    /// More of the message must arrive first.
    Incomplete,
}

impl<R: Rules> Session<R> {
    /// Handles the client's next message. Returns false if the message is incomplete or must wait.
    pub(super) fn next_from_client(&mut self) -> Result<bool, ErrorResponse> {
        self.is_blocked = false;
        let io = &mut self.io;
        if !self
            .client_rest
            .stream(&mut io.from_client, &mut io.to_server)
        {
            return Ok(false);
        }
        if !self.own.is_empty() {
            io.to_server.extend_from_slice(&self.own.split());
        }
        self.script.insert_due_part(&mut io.from_client);
        let Some(header) = Header::read(&io.from_client)? else {
            return Ok(false);
        };
        // After an error in the extended protocol, the server would skip a Query.
        let is_own_batch = header.tag == QUERY && !self.is_unsynced;
        let verdict = self.decide(header)?;
        match verdict {
            Verdict::Pass | Verdict::Drop => {
                self.turn = Turn::Unasked;
                self.client_rest = Rest {
                    bytes: header.size(),
                    is_dropped: verdict == Verdict::Drop,
                };
                if is_own_batch && verdict == Verdict::Pass && !self.script.goes_on() {
                    self.start_shortcut_after_query(header);
                }
            }
            Verdict::Wait => {
                self.is_blocked = true;
                self.send_flush();
            }
            Verdict::Incomplete => {}
        }
        Ok(matches!(verdict, Verdict::Pass | Verdict::Drop))
    }

    fn decide(&mut self, header: Header) -> Result<Verdict, ErrorResponse> {
        let tag = header.tag;
        if self.login.is_some() {
            if !matches!(tag, PASSWORD | TERMINATE) {
                return Ok(Verdict::Wait);
            }
            header.check_length(limits::HEAD_BYTES)?;
            return Ok(Verdict::Pass);
        }
        header.check_from_client()?;
        if self.is_copying {
            return self.during_copy(tag);
        }
        if self.must_wait(tag) {
            return Ok(Verdict::Wait);
        }
        if matches!(tag, FLUSH | SYNC | QUERY) {
            self.buffered.is_awaited = tag == FLUSH;
        }
        match tag {
            SYNC => return Ok(self.sync()),
            TERMINATE => self.has_terminated = true,
            FLUSH => {}
            // Drop COPY messages that the client sent before it learned that its COPY had failed.
            COPY_DATA | COPY_DONE | COPY_FAIL => return Ok(Verdict::Drop),
            _ if self.is_skipping => return Ok(Verdict::Drop),
            _ => return self.request_from_client(header),
        }
        Ok(Verdict::Pass)
    }

    fn sync(&mut self) -> Verdict {
        self.is_unsynced = false;
        if std::mem::take(&mut self.has_synced) && self.is_up_to_date() {
            self.reply_ready();
            return Verdict::Drop;
        }
        if self.start_shortcut(Trigger::Autocommit) {
            return Verdict::Drop;
        }
        self.is_skipping = false;
        self.send_answered_begin(SYNC);
        self.expect(SYNC, Owner::Client, Effect::None);
        Verdict::Pass
    }

    fn during_copy(&mut self, tag: u8) -> Result<Verdict, ErrorResponse> {
        match tag {
            COPY_DATA | FLUSH | TERMINATE => {}
            COPY_DONE | COPY_FAIL => (self.is_copying, self.needs_flush) = (false, true),
            // During a COPY, the server ignores a Sync unless the COPY has already failed. The
            // proxy could not tell whether to expect a response, so it drops the Sync.
            SYNC => return Ok(Verdict::Drop),
            _ => {
                return Err(damaged(
                    "the client sent a statement during COPY FROM STDIN",
                ));
            }
        }
        Ok(Verdict::Pass)
    }

    fn must_wait(&self, tag: u8) -> bool {
        let Some(last) = self.unanswered.back() else {
            return self.commit.is_some() || self.review.is_wanted;
        };
        // The handling of the next statement depends on whether a transaction is still open.
        let may_end = ends_with_ready(last.tag) || last.ends_transaction() && tag != SYNC;
        self.commit.is_some()
            || last.may_copy()
            || self.unanswered.len() >= limits::MAX_UNANSWERED
            || self.shortcut.is_some()
            || (self.is_involved() || self.transaction.begin == Begin::Sent) && may_end
    }

    /// Whether the proxy may answer the client itself, without overtaking the server.
    pub(super) fn is_up_to_date(&self) -> bool {
        self.unanswered.is_empty() && self.server_rest.bytes == 0
    }

    fn request_from_client(&mut self, header: Header) -> Result<Verdict, ErrorResponse> {
        let tag = header.tag;
        let Some((statement, change)) = self.inspect(header) else {
            return Ok(Verdict::Incomplete);
        };
        let statement = match statement {
            Statement::NeedsXid(_) if self.scope() == Scope::Plain => {
                Statement::Invalid(guard::unmarked_write(None))
            }
            Statement::NeedsXid(statement) => *statement,
            Statement::Outside { then, .. } if tag == PARSE => *then,
            Statement::Outside { refusal, .. } if self.scope.is_guarded() => {
                return Ok(self.refuse(tag, &refusal));
            }
            // Wait for outstanding responses first. An earlier transaction may still be ending,
            // which would erase the record that this statement cleared `accede.xid`.
            Statement::Outside { .. } if !self.is_up_to_date() => return Ok(Verdict::Wait),
            Statement::Outside { then, .. } => {
                self.step_outside(tag);
                *then
            }
            statement => statement,
        };
        let (isolation, statement) = match statement {
            Statement::Isolated(level, statement) => (Some(level), *statement),
            statement => (None, statement),
        };
        let rewrite = match self.take_rewrite(header, &statement) {
            Rewrite::Pending => return Ok(Verdict::Wait),
            Rewrite::Failed(error) => return Ok(self.refuse(tag, &error)),
            rewrite => rewrite,
        };
        let label = match &statement {
            Statement::LabeledWrite(label) => Some(*label),
            Statement::Search(search) => Some(target::of(search.sql())),
            _ => None,
        };
        let is_read = statement == Statement::Read;
        let statement = match statement {
            Statement::BareBegin(name) if tag == QUERY && self.answer_begin(name) => {
                return Ok(Verdict::Drop);
            }
            Statement::BareBegin(_) => Statement::Begin,
            Statement::LabeledWrite(_) => Statement::Write,
            Statement::SetXid(xid) => Statement::SetScope(xid.into()),
            // Wrapping a read in a transaction would cost a round trip.
            Statement::Read if self.relays_reads() && !self.is_in_block() => Statement::Read,
            Statement::Read => Statement::Work,
            statement => statement,
        };
        self.has_sent_write |= statement.is_write();
        let runs = matches!(tag, QUERY | EXECUTE | FUNCTION_CALL);
        match &statement {
            // Preparing a statement takes table locks, which the proxy would later mistake for
            // writes made without the XID. So set the XID on the server before the Parse.
            Statement::Work | Statement::Write | Statement::Copy | Statement::Search(_)
                if tag == PARSE && self.is_in_block() =>
            {
                self.join(tag, None);
            }
            _ if tag == PARSE => {}
            Statement::Invalid(error) => return Ok(self.refuse(tag, error)),
            Statement::Irreversible(refusal) | Statement::Standalone(refusal)
                if self.scope.is_guarded() =>
            {
                return Ok(self.refuse(tag, refusal));
            }
            Statement::HiddenEnd(error) if self.must_intercept_commit() => {
                if self.start_script(header) {
                    return Ok(Verdict::Drop);
                }
                return Ok(self.refuse(tag, error));
            }
            Statement::Work
            | Statement::Write
            | Statement::Copy
            | Statement::Search(_)
            | Statement::Irreversible(_) => {
                if let Some(verdict) = self.take_turn(header, &statement) {
                    return Ok(verdict);
                }
                self.join(tag, isolation);
                if runs && !is_read && self.lacks_xid() && self.scope() == Scope::Plain {
                    self.watch_tables(tag);
                }
            }
            Statement::Read if self.scope() == Scope::Local => {
                if let Some(verdict) = self.take_turn(header, &statement) {
                    return Ok(verdict);
                }
            }
            _ if !runs => {}
            Statement::SetScope(_) | Statement::SetReads(_) | Statement::ShowState
                if !self.is_up_to_date() =>
            {
                return Ok(Verdict::Wait);
            }
            Statement::ShowState => {
                if let Some(state) = self.known_state() {
                    self.reply_state(tag, state);
                    return Ok(Verdict::Drop);
                }
            }
            Statement::SetScope(scope) => {
                self.scope = scope.or(self.default_scope);
                // Before a Sync, the server may be in a transaction that no BEGIN has opened.
                self.transaction.is_late |= self.is_in_block() || self.is_unsynced;
                return Ok(self.set_reads(tag, true));
            }
            Statement::SetReads(wait) => return Ok(self.set_reads(tag, *wait)),
            Statement::Commit if self.transaction.target.is_some() => {
                if let Some(verdict) = self.intercept_commit(header) {
                    return Ok(verdict);
                }
            }
            Statement::Lock(_) if matches!(self.lock, Lock::Announced) => self.lock = Lock::None,
            Statement::Lock(names) if self.xid().is_some() => {
                self.lock = Lock::Waiting(names.clone());
                return Ok(Verdict::Wait);
            }
            Statement::Begin => self.transaction.is_opening = true,
            Statement::RollbackTo => {
                self.rules.note(Event::RollbackToSavepoint);
                self.transaction.must_rejoin = true;
            }
            // The statement may be RESET ALL, which would lift the requirement on the server, or
            // CLOSE ALL, which would end the watch.
            Statement::Neutral if self.lacks_xid() => {
                self.transaction.must_rejoin = true;
                self.check_tables(tag);
            }
            Statement::Deallocate(None) => self.prepared.clear(),
            _ => {}
        }
        // Not earlier, because a statement that has to wait is inspected again.
        let writes_rows =
            matches!(statement, Statement::Write | Statement::Search(_)) && statement.is_write();
        if runs && writes_rows && self.scope == Scope::Plain && !self.transaction.is_outside {
            self.rules.note_unmarked_write();
        }
        self.send_answered_begin(tag);
        self.review.has_run |= runs && statement != Statement::Begin;
        let transaction = &mut self.transaction;
        transaction.label = transaction.label.max(label);
        transaction.is_more_than_reads |= runs && !is_read;
        if let Some(target) = label.filter(|_| runs && statement.is_write()) {
            transaction.writes.expect_target(target);
        }
        transaction.is_unforeseeable |=
            runs && matches!(statement, Statement::RollbackTo | Statement::Lock(_));
        let replacement = match statement {
            Statement::ShowState => Some(state::QUERY),
            Statement::ShowReads => Some(state::READS_QUERY),
            _ => None,
        };
        let effect = match change {
            Some(change) => self.names.propose(change).map(|()| Effect::Name)?,
            None if runs => Effect::Ran(statement),
            None => Effect::None,
        };
        let is_rewritten = self.send_rewritten(header, &rewrite);
        self.is_unsynced = !ends_with_ready(tag);
        self.expect(tag, Owner::Client, effect);
        if tag == PARSE && self.is_involved() {
            self.note_created(header);
        }
        if let Some(sql) = replacement.filter(|_| matches!(tag, QUERY | PARSE)) {
            self.send_replaced(header, sql);
            return Ok(Verdict::Drop);
        }
        Ok(if is_rewritten {
            Verdict::Drop
        } else {
            Verdict::Pass
        })
    }

    /// Returns `None` if the client's COMMIT goes to the server as it is.
    fn intercept_commit(&mut self, header: Header) -> Option<Verdict> {
        let trigger = match header.tag {
            QUERY => Trigger::Query,
            _ => Trigger::Execute,
        };
        if self.start_shortcut(trigger) {
            return Some(Verdict::Drop);
        }
        if !self.is_up_to_date() {
            return Some(Verdict::Wait);
        }
        (self.start_commit(trigger) || self.refuse_commit(trigger, header)).then_some(Verdict::Drop)
    }

    /// Takes the rest of the transaction out of any global transaction, into [`Scope::Local`].
    fn step_outside(&mut self, tag: u8) {
        if self.transaction.joined.is_guarded() {
            // The transaction still has a previous XID, or `closed`, set on the server. Clear that
            // value first, which fails if the transaction has written under it.
            self.join(tag, None);
        }
        self.transaction.is_outside = true;
        self.transaction.is_late |= self.is_in_block() || self.is_unsynced;
    }

    /// Records the statement name in the Parse that was just sent, so that the statement can be
    /// closed again if an error replaces the Parse's response.
    fn note_created(&mut self, header: Header) {
        let head = header.body(&self.io.from_client, limits::HEAD_BYTES);
        let name = head.map(|head| string(head).0);
        if let Some(sent) = self.unanswered.back_mut() {
            sent.creates = name.filter(|name| !name.is_empty()).map(Box::from);
        }
    }

    /// Returns the classification of the statement that a client's message refers to, and the
    /// prepared statement or portal that the message defines or closes. Returns `None` if too
    /// little of the message has arrived.
    fn inspect(&self, header: Header) -> Option<(Statement, Option<Change>)> {
        let is_read_whole = matches!(header.tag, QUERY | PARSE) && self.is_involved();
        let is_too_long = is_read_whole && header.length > limits::MAX_STATEMENT_BYTES;
        let most = if is_read_whole && !is_too_long {
            header.length
        } else {
            limits::HEAD_BYTES
        };
        let body = header.body(&self.io.from_client, most)?;
        let (first, rest) = string(body);
        // `text` is the rest of the message, from the start of the statement.
        let classify = |text: &[u8]| {
            if is_too_long {
                Statement::HiddenEnd(limits::too_long(header.length))
            } else {
                self.classify(text)
            }
        };
        let named = |space, name, statement: Statement| {
            let change = self.names.change(space, name, &statement);
            (statement, change)
        };
        let closed = |space, name| {
            let change = self.names.change(space, name, &Statement::Work);
            (Statement::Neutral, change)
        };
        Some(match (header.tag, first) {
            (QUERY, _) => (classify(body), None),
            (PARSE, name) => {
                let statement = classify(rest);
                let text = (body.len() == header.length).then_some(rest);
                let change = self.names.prepare(name, &statement, text);
                (statement, change)
            }
            (BIND, portal) => {
                let statement = match self.names.get(Space::Prepared, string(rest).0) {
                    Statement::Search(search) => self.with_values(search, header)?,
                    statement => statement,
                };
                named(Space::Portal, portal, statement)
            }
            (EXECUTE, portal) => (self.names.get(Space::Portal, portal), None),
            (CLOSE, [b'S', name @ ..]) => closed(Space::Prepared, name),
            (CLOSE, [b'P', name @ ..]) => closed(Space::Portal, name),
            (FUNCTION_CALL, _) => (Statement::Irreversible(large_objects()), None),
            _ => (Statement::Neutral, None),
        })
    }

    fn classify(&self, text: &[u8]) -> Statement {
        let sql = string(text).0;
        if state::is_question(sql) {
            return Statement::ShowState;
        }
        if sql == state::READS_QUESTION && self.rules.reads_wait() {
            return Statement::ShowReads;
        }
        match self.rules.classify(sql) {
            // Only the start of a long text was read.
            Statement::Read if !self.is_involved() => Statement::Work,
            Statement::Begin => begin::classify(sql),
            Statement::Write => Statement::LabeledWrite(target::of(sql)),
            statement => with_text(statement, text),
        }
    }

    /// Whether to refuse a commit that the proxy cannot intercept, such as `COMMIT AND CHAIN`. A
    /// client that has only cleared `accede.xid` on the server may end that transaction in any way,
    /// and then does not wait for rows that a global transaction may still undo.
    fn must_intercept_commit(&self) -> bool {
        let target = self
            .transaction
            .target
            .filter(|_| !self.transaction.is_outside);
        self.scope != Scope::Plain || target.is_some() || self.lacks_xid()
    }

    /// Adds the parameter values of a Bind to a statement that looks up rows, so that the lookup
    /// can be rechecked. Returns `None` if the values have not arrived.
    fn with_values(&self, search: Search, header: Header) -> Option<Statement> {
        if self.scope() == Scope::Plain {
            return Some(if search.only_locks {
                Statement::Work
            } else {
                Statement::Write
            });
        }
        let body = header.body(&self.io.from_client, limits::MAX_STATEMENT_BYTES)?;
        let bound = search.bound(string(string(body).1).1);
        Some(bound.map_or(Statement::Work, Statement::Search))
    }

    pub(super) fn is_in_block(&self) -> bool {
        self.transaction.status != Status::Idle || self.transaction.is_opening
    }

    /// Sets the client's value of `accede.xid` on the server ahead of the next statement, and
    /// begins a transaction first if none is open.
    ///
    /// No Sync comes in between, so the server skips the statement if any of this fails.
    fn join(&mut self, tag: u8, isolation: Option<&str>) {
        let (transaction, scope) = (&self.transaction, self.scope());
        let is_joined = transaction.target == Some(scope) && !transaction.must_rejoin;
        if is_joined || !self.is_involved() {
            return;
        }
        self.send_answered_begin(tag);
        let owner = Owner::Ahead {
            of_query: ends_with_ready(tag),
        };
        if !self.is_in_block() {
            self.send_command("BEGIN", &owner, Effect::None);
            self.transaction.is_opening = true;
            self.transaction.is_wrapped = true;
        }
        if let Some(level) = isolation {
            // Set the isolation level first. Setting `accede.xid` takes a snapshot, after which the
            // level cannot be changed.
            let set = format!("SET TRANSACTION ISOLATION LEVEL {level}");
            self.send_command(&set, &owner, Effect::None);
        }
        if scope != Scope::Plain {
            self.check_tables(tag);
        }
        let transaction = &self.transaction;
        let has_run = transaction.is_late || transaction.target.is_some();
        let requests = self
            .rules
            .enter(has_run.then_some(transaction.joined), scope);
        for (number, request) in (1..).zip(&requests) {
            let effect = if number == requests.len() {
                Effect::Joined(scope)
            } else {
                Effect::None
            };
            self.send_statement(request, &owner, effect);
        }
        if scope != Scope::Local {
            // The backend's process id is needed while the statement waits for a lock.
            self.send_flush();
        }
        self.transaction.target = Some(scope);
        self.transaction.must_rejoin = false;
    }

    pub(super) fn refuse(&mut self, tag: u8, error: &ErrorResponse) -> Verdict {
        if !self.is_up_to_date() {
            return Verdict::Wait;
        }
        self.send_answered_begin(tag);
        self.send_refusal(error.clone());
        if ends_with_ready(tag) {
            self.send_sync(&Owner::Client);
        } else {
            self.is_skipping = true;
        }
        Verdict::Drop
    }
}

/// Stores the SQL text in a statement that looks up rows, so that the lookup can be rechecked.
fn with_text(statement: Statement, text: &[u8]) -> Statement {
    match statement {
        Statement::Search(search) => search
            .parsed(text)
            .map_or(Statement::Work, Statement::Search),
        Statement::Isolated(level, rest) => {
            Statement::Isolated(level, with_text(*rest, text).into())
        }
        Statement::Outside { refusal, then } => Statement::Outside {
            refusal,
            then: with_text(*then, text).into(),
        },
        Statement::NeedsXid(inner) => Statement::NeedsXid(with_text(*inner, text).into()),
        other => other,
    }
}

pub(crate) fn large_objects() -> ErrorResponse {
    ErrorResponse::new(
        codes::FEATURE_NOT_SUPPORTED,
        "large objects and other fast-path calls cannot be used in a global transaction; store the \
         data in a bytea or text column",
    )
}
