//! Handles the client's messages.

use super::{Rest, Session, Status, commit::Trigger};
use crate::{
    ErrorResponse, Rules, Statement, codes, limits,
    message::{Header, damaged, frontend::*, string},
    names::{Change, Space},
    queue::{Effect, Owner, ends_with_ready},
};

/// A syntax error, which fails the transaction as a refused statement must. It shows in the
/// server's log.
const REFUSED: &str = "accede proxy refused a statement";

/// What happens to a message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Pass,
    /// It is ignored, or the proxy answers it.
    Drop,
    /// It waits for the server's answers.
    Wait,
    /// More of it must arrive first.
    Incomplete,
}

impl<R: Rules> Session<R> {
    /// Handles the next message. Returns false if it cannot yet.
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
        let Some(header) = Header::read(&io.from_client)? else {
            return Ok(false);
        };
        let verdict = self.judge(header)?;
        match verdict {
            Verdict::Pass | Verdict::Drop => {
                self.client_rest = Rest {
                    bytes: header.size(),
                    is_dropped: verdict == Verdict::Drop,
                };
            }
            Verdict::Wait => {
                self.is_blocked = true;
                self.send_flush();
            }
            Verdict::Incomplete => {}
        }
        Ok(matches!(verdict, Verdict::Pass | Verdict::Drop))
    }

    fn judge(&mut self, header: Header) -> Result<Verdict, ErrorResponse> {
        let tag = header.tag;
        if self.login.is_some() {
            if !matches!(tag, PASSWORD | TERMINATE) {
                return Ok(Verdict::Wait);
            }
            header.check_length(limits::HEAD_BYTES)?;
            return Ok(Verdict::Pass);
        }
        check(header)?;
        if self.is_copying {
            return self.during_copy(tag);
        }
        if self.must_wait(tag) {
            return Ok(Verdict::Wait);
        }
        match tag {
            SYNC => {
                self.is_skipping = false;
                self.expect(tag, Owner::Client, Effect::None);
            }
            TERMINATE | FLUSH => {}
            // What is left of a COPY that has failed.
            COPY_DATA | COPY_DONE | COPY_FAIL => return Ok(Verdict::Drop),
            _ if self.is_skipping => return Ok(Verdict::Drop),
            _ => return self.request_from_client(header),
        }
        Ok(Verdict::Pass)
    }

    fn during_copy(&mut self, tag: u8) -> Result<Verdict, ErrorResponse> {
        match tag {
            COPY_DATA | FLUSH | TERMINATE => {}
            COPY_DONE | COPY_FAIL => (self.is_copying, self.needs_flush) = (false, true),
            // The server ignores it, unless the COPY has already failed. Nobody could tell which.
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
            return self.commit.is_some();
        };
        // Whether a transaction is open decides what the next statement needs.
        let may_end = ends_with_ready(last.tag) || last.ends_transaction() && tag != SYNC;
        self.commit.is_some()
            || last.may_copy()
            || self.unanswered.len() >= limits::MAX_UNANSWERED
            || self.is_involved() && may_end
    }

    /// Whether the proxy may answer the client itself, without overtaking the server.
    fn is_up_to_date(&self) -> bool {
        self.unanswered.is_empty() && self.server_rest.bytes == 0
    }

    fn request_from_client(&mut self, header: Header) -> Result<Verdict, ErrorResponse> {
        let tag = header.tag;
        let Some((statement, change)) = self.inspect(header) else {
            return Ok(Verdict::Incomplete);
        };
        let runs = matches!(tag, QUERY | EXECUTE | FUNCTION_CALL);
        match &statement {
            // Preparing a statement does not run it, but takes table locks that a later join could
            // mistake for writes.
            Statement::Work | Statement::Copy if tag == PARSE && self.is_in_block() => {
                self.join(tag)
            }
            _ if tag == PARSE => {}
            Statement::Invalid(error) => return Ok(self.refuse(tag, error)),
            Statement::Irreversible(error) if self.xid.is_some() => {
                return Ok(self.refuse(tag, error));
            }
            Statement::HiddenEnd(error) if self.is_involved() => return Ok(self.refuse(tag, error)),
            Statement::Work | Statement::Copy | Statement::Irreversible(_) => self.join(tag),
            _ if !runs => {}
            Statement::SetXid(_) if !self.is_up_to_date() => return Ok(Verdict::Wait),
            Statement::SetXid(xid) => {
                self.xid = *xid;
                self.reply_complete("SET");
                if tag == QUERY {
                    self.reply_ready();
                }
                return Ok(Verdict::Drop);
            }
            Statement::Commit if self.transaction.target.is_some() => {
                if !self.is_up_to_date() {
                    return Ok(Verdict::Wait);
                }
                if self.start_commit(if tag == QUERY {
                    Trigger::Query
                } else {
                    Trigger::Execute
                }) {
                    return Ok(Verdict::Drop);
                }
            }
            Statement::Begin => self.transaction.is_opening = true,
            Statement::RollbackTo => self.transaction.must_rejoin = true,
            _ => {}
        }
        let effect = match change {
            Some(change) => self.names.propose(change).map(|()| Effect::Name)?,
            None if runs => Effect::Ran(statement),
            None => Effect::None,
        };
        self.expect(tag, Owner::Client, effect);
        Ok(Verdict::Pass)
    }

    /// The statement that a message is about, and the name that it defines. `None` if too little of
    /// it has arrived.
    fn inspect(&self, header: Header) -> Option<(Statement, Option<Change>)> {
        let is_read_whole = matches!(header.tag, QUERY | PARSE) && self.is_involved();
        let is_too_long = is_read_whole && header.length > limits::MAX_STATEMENT_BYTES;
        let most = match is_read_whole && !is_too_long {
            true => header.length,
            false => limits::HEAD_BYTES,
        };
        let (first, rest) = string(header.body(&self.io.from_client, most)?);
        let classify = |sql| match is_too_long {
            true => Statement::HiddenEnd(too_long(header.length)),
            false => self.rules.classify(sql),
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
            (QUERY, sql) => (classify(sql), None),
            (PARSE, name) => named(Space::Prepared, name, classify(string(rest).0)),
            (BIND, portal) => {
                let statement = self.names.get(Space::Prepared, string(rest).0);
                named(Space::Portal, portal, statement)
            }
            (EXECUTE, portal) => (self.names.get(Space::Portal, portal), None),
            (CLOSE, [b'S', name @ ..]) => closed(Space::Prepared, name),
            (CLOSE, [b'P', name @ ..]) => closed(Space::Portal, name),
            (FUNCTION_CALL, _) => (Statement::Irreversible(large_objects()), None),
            _ => (Statement::Neutral, None),
        })
    }

    fn is_in_block(&self) -> bool {
        self.transaction.status != Status::Idle || self.transaction.is_opening
    }

    /// Makes the statement that follows run in a transaction that belongs to the client's XID.
    ///
    /// No Sync comes in between, so the server skips the statement if any of this fails.
    fn join(&mut self, tag: u8) {
        let transaction = &self.transaction;
        let is_joined = transaction.target == Some(self.xid) && !transaction.must_rejoin;
        if is_joined || !self.is_involved() {
            return;
        }
        let owner = Owner::Ahead {
            of_query: ends_with_ready(tag),
        };
        if !self.is_in_block() {
            self.send_command("BEGIN", &owner, Effect::None);
            self.transaction.is_opening = true;
            self.transaction.is_wrapped = true;
        }
        let requests = self.rules.join(self.transaction.joined, self.xid);
        for (number, request) in (1..).zip(&requests) {
            let effect = match number == requests.len() {
                true => Effect::Joined(self.xid),
                false => Effect::None,
            };
            self.send_statement(request, &owner, effect);
        }
        // The process id is needed while the statement waits for a lock.
        self.send_flush();
        self.transaction.target = Some(self.xid);
        self.transaction.must_rejoin = false;
    }

    fn refuse(&mut self, tag: u8, error: &ErrorResponse) -> Verdict {
        if !self.is_up_to_date() {
            return Verdict::Wait;
        }
        self.send_parse(REFUSED, &Owner::Refusal(error.clone()));
        if ends_with_ready(tag) {
            self.send_sync(&Owner::Client);
        } else {
            self.is_skipping = true;
        }
        Verdict::Drop
    }
}

fn check(header: Header) -> Result<(), ErrorResponse> {
    match header.tag {
        QUERY | PARSE | BIND | FUNCTION_CALL | COPY_DATA => {
            header.check_length(limits::MAX_MESSAGE_BYTES)
        }
        CLOSE | DESCRIBE | EXECUTE | FLUSH | SYNC | TERMINATE | COPY_DONE | COPY_FAIL => {
            header.check_length(limits::HEAD_BYTES)
        }
        tag => Err(damaged(&format!("its type is {tag:#04x}"))),
    }
}

fn too_long(length: usize) -> ErrorResponse {
    let message = format!(
        "a statement of {length} bytes is above the limit of {} in a global transaction; split it, \
         or pass its values as parameters",
        limits::MAX_STATEMENT_BYTES
    );
    ErrorResponse::new(codes::PROGRAM_LIMIT_EXCEEDED, &message)
}

fn large_objects() -> ErrorResponse {
    ErrorResponse::new(
        codes::FEATURE_NOT_SUPPORTED,
        "large objects and other fast-path calls cannot be used in a global transaction; store the \
         data in a bytea or text column",
    )
}
