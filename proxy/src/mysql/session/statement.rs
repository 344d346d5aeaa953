//! Decides what happens to a statement, according to `accede.xid`.
//!
//! | The statement | Without an XID | Under an XID | `local` | `closed` |
//! |---|---|---|---|---|
//! | only reads | relayed, unless a function writes | relayed after a review | the same | the same |
//! | writes or locks rows | refused if it writes | run by the agent | relayed after a wait | refused |
//! | commits | relayed | commits the branch | relayed | relayed |
//! | is anything else | refused if it destroys rows | refused | relayed, after a wait if it may write | refused |

use accede_proxy_wire::{
    Scope,
    loss::Writes,
    mysql::{Error, Part, Response, Shape, answer::Correction, codes, status},
    target,
};
use accede_rm_agent::proxied::mysql::normalize;
use bytes::Bytes;

use super::{Session, ordinary::Known};
use crate::{
    limits::LONG_TEXT_BYTES,
    long_text::reading,
    mysql::{
        Served,
        classify::{Dropped, Kind, Piece, Set, classify, first_word, may_destroy_rows},
        failure::Failure,
        link::query_command,
    },
};

/// A text, or an execution of a prepared statement.
pub(super) struct Request {
    pub(super) sql: Bytes,
    pub(super) command: Bytes,
    /// The prepared statement.
    pub(super) id: Option<u32>,
    /// The flags to add to its results.
    pub(super) added: u16,
    /// The server has received the command.
    pub(super) is_sent: bool,
    /// The text that the server gets instead of the client's.
    pub(super) rewritten: Option<String>,
}

impl Request {
    pub(super) fn text(command: Bytes) -> Self {
        Self {
            sql: command.slice(1..),
            command,
            id: None,
            added: 0,
            is_sent: false,
            rewritten: None,
        }
    }

    pub(super) fn execution(id: u32, sql: Bytes, command: Bytes) -> Self {
        Self {
            sql,
            id: Some(id),
            ..Self::text(command)
        }
    }
}

/// A text in normal form, and its statements.
fn read(sql: &[u8], ansi_quotes: bool) -> Result<(String, Vec<Piece>), accede_rm_agent::Error> {
    reading(sql, || {
        let text = normalize(sql, ansi_quotes)?.into_owned();
        classify(&text).map(|pieces| (text, pieces))
    })
}

/// The kind of a text that the proxy answers itself.
pub(super) fn own_kind(sql: &[u8]) -> Option<Kind> {
    let word = first_word(sql);
    if !word.eq_ignore_ascii_case("set") && !word.eq_ignore_ascii_case("show") {
        return None;
    }
    let [piece] = <[Piece; 1]>::try_from(read(sql, false).ok()?.1).ok()?;
    matches!(
        piece.kind,
        Kind::SetScope(_) | Kind::SetReads(_) | Kind::ShowScope | Kind::ShowState
    )
    .then_some(piece.kind)
}

impl Session<'_> {
    pub(super) async fn statement(&mut self, request: &mut Request) -> Result<(), Failure> {
        if let Some(kind) = own_kind(&request.sql) {
            return Box::pin(self.answer_own(kind, request)).await;
        }
        if self.remnants.deadlock.is_some() {
            Box::pin(self.check_suspended_deadlock(request)).await?;
        }
        if request.id.is_none() {
            self.announce(&request.sql).await?;
        }
        if !self.prepared.is_empty() {
            self.before_switch(request).await?;
        }
        // A write may still be narrowed down to its rows, which starts no transaction.
        let is_write = || {
            Kind::of_word(first_word(&request.sql)) == Kind::Write && !self.may_be_several(request)
        };
        let is_unchecked = self.scope == Scope::Plain
            || self.remnants.has_locked_tables && !is_write()
            || self.lacks_agent().await?;
        if is_unchecked && self.aborted.is_none() {
            self.warnings.clear();
            return self.unchecked(request).await;
        }
        self.is_writing = Kind::of_word(first_word(&request.sql)).writes_rows();
        let result = Box::pin(self.checked(request)).await;
        if let Err(Failure::Statement(error)) = &result {
            let xid = self.scope.xid().map(tracing::field::display);
            tracing::debug!(xid, error.number, error.message, "a statement has failed");
        }
        result
    }

    /// Lets the owner of a proxy for many databases prepare for a text.
    pub(super) async fn announce(&mut self, sql: &[u8]) -> Result<(), Failure> {
        let (Served::Many(databases), None) = (&self.shared.served, self.scope.xid()) else {
            return Ok(());
        };
        let (database, sql) = (self.current_database().await?, String::from_utf8_lossy(sql));
        let prepared = databases.before(database.as_deref(), &sql).await;
        Ok(prepared.map_err(Error::rollback)?)
    }

    /// Whether ordinary work runs in a database that the proxy's owner has not prepared. Nothing is
    /// undecided there, and Accede's tables would keep a tool such as Flyway from migrating it.
    async fn lacks_agent(&mut self) -> Result<bool, Failure> {
        let (Served::Many(databases), Scope::Local) = (&self.shared.served, self.scope) else {
            return Ok(false);
        };
        let database = self.current_database().await?;
        Ok(!self.has_branch() && database.is_none_or(|name| databases.attached(&name).is_none()))
    }

    /// Sends the answer that a response makes, with the session's present status.
    pub(super) async fn answer(
        &mut self,
        response: &[(Part, Bytes)],
        correction: Correction,
        request: &Request,
    ) -> Result<(), Failure> {
        let correction = Correction {
            flags: self.server.flags().await? | request.added,
            is_binary: request.id.is_some(),
            deprecates_eof: self.server.capabilities.deprecates_eof,
            ..correction
        };
        Ok(self.client.send(correction.apply(response)?).await?)
    }

    /// Sends a request to the server as the client sent it, and relays the response.
    pub(super) async fn pass(&mut self, request: &mut Request) -> Result<Response, Failure> {
        let shape = self.send_request(request).await?;
        self.relay_outcome(shape, request.added).await
    }

    pub(super) async fn send_request(&mut self, request: &mut Request) -> Result<Shape, Failure> {
        self.note_snapshot(request).await?;
        let rewritten = request.rewritten.take();
        let sql = rewritten
            .as_ref()
            .map_or(&request.sql[..], String::as_bytes);
        let substitute = std::mem::take(&mut self.row_count)
            .substitute(sql)?
            .or(rewritten);
        if let (Some(lender), None) = (&mut self.lender, self.scope.xid()) {
            lender.loan.distrust_settings();
        }
        let shape = match (request.id, substitute) {
            (Some(_), substitute) => self.send_execution(&request.command, substitute).await?,
            (None, Some(text)) => self.send_command(&query_command(&text)).await?,
            (None, None) => self.send_command(&request.command).await?,
        };
        request.is_sent = true;
        Ok(shape)
    }

    pub(super) fn may_be_several(&self, request: &Request) -> bool {
        let sql = request.sql.trim_ascii_end();
        request.id.is_none()
            && self.server.capabilities.has_multi_statements
            && sql.strip_suffix(b";").unwrap_or(sql).contains(&b';')
    }

    /// Precedes each statement.
    fn note_kind(&mut self, kind: &Kind, sql: &[u8]) {
        self.note_isolation(kind, sql);
        match kind {
            Kind::Savepoint => self.has_savepoint = true,
            Kind::Begin | Kind::Commit { .. } | Kind::Rollback => self.has_savepoint = false,
            _ => {}
        }
    }

    /// Relays a text that need not be understood, and notes what it may have changed.
    async fn unchecked(&mut self, request: &mut Request) -> Result<(), Failure> {
        let (sql, word) = (&request.sql, first_word(&request.sql));
        let requires = self.shared.requires_transaction && self.scope == Scope::Plain;
        let may_be_several = self.may_be_several(request);
        let first = Kind::of_word(word);
        let is_enough =
            !may_be_several && (first == Kind::Write || word.eq_ignore_ascii_case("select"));
        let is_worth_reading = !is_enough && (requires || sql.len() < LONG_TEXT_BYTES);
        let pieces = is_worth_reading.then(|| read(sql, self.ansi_quotes.unwrap_or_default()));
        let pieces = pieces.and_then(Result::ok).map(|(_, pieces)| pieces);
        // Tests create and drop their databases through the proxy of `accede dev`.
        let serves_one = matches!(self.shared.served, Served::One(_));
        let is_write = |piece: &&Piece| match piece.drops {
            Some(dropped) => dropped == Dropped::Rows || serves_one,
            None => piece.kind.writes_rows(),
        };
        let first_write = match &pieces {
            Some(pieces) => pieces.iter().find(is_write).map(|piece| piece.start),
            None => may_destroy_rows(sql).then_some(0),
        };
        let kinds: Vec<_> = match pieces {
            Some(pieces) => pieces.into_iter().map(|piece| piece.kind).collect(),
            // What follows the first statement is unknown.
            _ if may_be_several => vec![first, Kind::Other("EXECUTE".to_owned())],
            _ => vec![first],
        };
        let writes_rows = kinds.iter().any(Kind::writes_rows);
        if self.scope == Scope::Plain && (writes_rows || first_write.is_some()) {
            let table = || sql.get(first_write.unwrap_or(0)..).and_then(target::name);
            self.admit_unmarked_write(table)?;
        } else if self.scope == Scope::Plain && kinds.iter().any(Kind::may_call_functions) {
            Box::pin(self.admit_unmarked_query(request)).await?;
        }
        let had_plain_work = self.has_plain_work;
        for kind in &kinds {
            self.note_kind(kind, sql);
            match kind {
                Kind::Write => self.has_plain_work = true,
                Kind::Begin | Kind::Commit { .. } | Kind::Rollback => self.has_plain_work = false,
                Kind::Set(set) if set.changes_settings => self.forget_settings(),
                Kind::Other(_) => {
                    self.has_plain_work = true;
                    self.remnants.forget_permanent_tables();
                    self.forget_settings();
                }
                _ => {}
            }
        }
        let may_wait = self.scope == Scope::Local && !self.lacks_agent().await?;
        if may_wait && kinds.iter().any(|kind| matches!(kind, Kind::Other(_))) {
            Box::pin(self.wait_if_migration(request)).await?;
        }
        let response = if may_wait && writes_rows {
            let known = Known::of_kinds(&kinds, &request.sql);
            Box::pin(self.ordinary(known, request)).await?
        } else {
            self.pass(request).await?
        };
        if response.error.is_some() {
            // It is unknown how far the text ran.
            self.has_plain_work |= had_plain_work || kinds.len() > 1;
        }
        let is_alone = kinds.len() == 1;
        for kind in kinds {
            if response.error.is_none() || !is_alone {
                self.remnants.note(&kind, response.error.is_some());
            }
            match kind {
                Kind::Kill(id) if response.error.is_none() => {
                    self.shared.clients.cancels.cancel(&id.to_le_bytes());
                }
                Kind::Other(word) if ["CREATE", "ALTER", "DROP", "RENAME"].contains(&&*word) => {
                    self.shared.served.after_ddl();
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Runs a text while `accede.xid` is set.
    async fn checked(&mut self, request: &mut Request) -> Result<(), Failure> {
        let is_local = self.scope == Scope::Local && self.aborted.is_none();
        let warnings = std::mem::take(&mut self.warnings);
        let (ansi_quotes, unfit) = match self.check_settings().await {
            Ok(ansi_quotes) => (ansi_quotes, None),
            Err(Failure::Statement(error)) if error.state == "0A000" => (false, Some(error)),
            Err(failure) => return Err(failure),
        };
        let (sql, pieces) = match read(&request.sql, ansi_quotes) {
            Err(_) if is_local => return self.unchecked(request).await,
            read => read?,
        };
        let asks_for_warnings = matches!(&pieces[..], [piece] if piece.kind == Kind::ShowWarnings);
        if asks_for_warnings && !warnings.is_empty() && request.id.is_none() {
            self.answer(&warnings, Correction::default(), request)
                .await?;
            self.warnings = warnings;
            return Ok(());
        }
        let is_other = |piece: &&Piece| matches!(piece.kind, Kind::Other(_));
        let other = pieces.iter().find(is_other);
        if pieces.is_empty() || is_local && (other.is_some() || unfit.is_some()) {
            return self.unchecked(request).await;
        }
        if let Some(Piece {
            kind: Kind::Other(word),
            ..
        }) = other
        {
            return Err(Error::unsupported(format!(
                "{word} is not supported inside a global transaction, where nothing may commit \
                 implicitly or escape the undo; check its spelling, or run it outside"
            ))
            .into());
        }
        // The client must still be able to correct its settings. Only a backslash could make the
        // server split the text differently.
        let sets_mode = unfit.is_some() && sql.contains("sql_mode");
        let needs_agent = |piece: &Piece| match &piece.kind {
            Kind::Set(set) => !set.expressions.is_empty() && !sets_mode,
            kind => matches!(kind, Kind::Query | Kind::Write),
        };
        let is_unsafe = || request.sql.contains(&b'\\') || pieces.iter().any(needs_agent);
        if let Some(error) = unfit.filter(|_| is_unsafe()) {
            return Err(error.into());
        }
        if pieces.iter().any(needs_agent) {
            match self.check_origin(request).await {
                Err(Failure::Statement(_)) if is_local => return self.unchecked(request).await,
                checked => checked?,
            }
        }
        match &pieces[..] {
            [piece] => self.piece(&sql, piece, request).await.map(drop),
            _ => self.pieces(&sql, &pieces, request).await,
        }
    }

    /// Runs the statements of one text, up to the first that fails.
    async fn pieces(
        &mut self,
        sql: &str,
        pieces: &[Piece],
        request: &Request,
    ) -> Result<(), Failure> {
        if request.id.is_some() || !self.server.capabilities.has_multi_statements {
            let message = "this connection takes one statement at a time";
            return Err(Error::own(codes::SYNTAX_ERROR, message).into());
        }
        let (mut has_written, mut has_committed) = (self.has_branch(), false);
        for (number, piece) in (1..).zip(pieces) {
            let mut request = Request::text(query_command(&sql[piece.span.clone()]));
            if number < pieces.len() {
                request.added = status::MORE_RESULTS;
            }
            let read_as = self.ansi_quotes;
            match self.piece(sql, piece, &mut request).await {
                Ok(true) => {}
                Ok(false) => break,
                // A driver's retry would send the whole text again.
                Err(Failure::Statement(error))
                    if has_committed && error.number == Error::DEADLOCK =>
                {
                    let conflict = error.reason();
                    let message = format!(
                        "the text's earlier statements have committed, so do not send it again; \
                         statement {number} failed: {conflict}"
                    );
                    return Err(Error::rollback(message).into());
                }
                Err(failure) => return Err(failure),
            }
            has_written |= piece.kind == Kind::Write;
            let is_pending = self.has_branch() || self.has_plain_work;
            has_committed |= has_written && piece.kind != Kind::Rollback && !is_pending;
            has_written &= is_pending;
            // The rest was split under the old settings.
            if number < pieces.len() && self.ansi_quotes.is_none() {
                let is_same = Some(self.check_settings().await?) == read_as;
                if !is_same && sql.contains('"') {
                    let message = "a text cannot go on after it has changed ANSI_QUOTES; send that \
                                   statement on its own";
                    return Err(Error::unsupported(message).into());
                }
            }
        }
        Ok(())
    }

    /// Runs one statement. Returns `false` if the client has received the server's error.
    async fn piece(
        &mut self,
        sql: &str,
        piece: &Piece,
        request: &mut Request,
    ) -> Result<bool, Failure> {
        let text = &sql[piece.start..piece.span.end];
        self.is_writing = piece.kind == Kind::Write;
        self.note_kind(&piece.kind, text.as_bytes());
        match piece.kind {
            Kind::Rollback => self.judge(Writes::end).await,
            _ if self.aborted.is_some() => {}
            Kind::Savepoint if first_word(text.as_bytes()).eq_ignore_ascii_case("rollback") => {
                self.writes.note_recovery();
            }
            Kind::Savepoint => {
                let is_release = first_word(text.as_bytes()).eq_ignore_ascii_case("release");
                self.writes.note_savepoint(is_release);
                self.judge(Writes::go_on).await;
            }
            Kind::Write => self.judge(Writes::go_on).await,
            _ => {}
        }
        if matches!(piece.kind, Kind::Query | Kind::Write) {
            self.note_statement(text).await?;
        }
        match &piece.kind {
            Kind::Rollback if self.has_branch() || self.aborted.is_some() => {
                self.roll_back().await?;
            }
            Kind::Commit { has_options: false } if self.has_branch() => {
                self.commit().await?;
                self.answer(&[], Correction::default(), request).await?;
                return Ok(true);
            }
            Kind::Commit { .. } => self.commit().await?,
            Kind::Begin => {
                self.forget_deadlock().await?;
                self.commit().await?;
            }
            Kind::Set(set) => {
                if !self.before_set(sql, set, request).await? {
                    return Box::pin(self.local_piece(text, piece, request)).await;
                }
            }
            Kind::Savepoint if !self.has_branch() => self.check_not_aborted()?,
            Kind::Query if self.only_reads(text, request).await? => {
                return Ok(Box::pin(self.read(text, request)).await?.error.is_none());
            }
            Kind::Query | Kind::Write if self.scope == Scope::Local => {
                return Box::pin(self.local_piece(text, piece, request)).await;
            }
            Kind::Query | Kind::Write | Kind::Savepoint => {
                return self.run_in_agent(text, piece, request).await.map(|()| true);
            }
            Kind::SetScope(_) | Kind::SetReads(_) | Kind::ShowScope | Kind::ShowState => {
                let message = "accede.xid, accede.reads and accede.state cannot share a text with other statements; send each on its own";
                return Err(Error::unsupported(message).into());
            }
            Kind::Rollback | Kind::ShowWarnings | Kind::Kill(_) | Kind::Other(_) => {}
        }
        let response = self.pass(request).await?;
        match (response.error, &piece.kind) {
            (None, Kind::Kill(id)) => self.shared.clients.cancels.cancel(&id.to_le_bytes()),
            (None, Kind::Set(set)) if set.autocommits => self.forget_reads(),
            (None, Kind::Begin | Kind::Commit { .. } | Kind::Rollback) => {
                self.forget_reads();
                self.has_plain_work = false
            }
            _ => {}
        }
        Ok(response.error.is_none())
    }

    /// Returns whether the statement only reads. Anything else is allowed only under `local`.
    async fn before_set(
        &mut self,
        sql: &str,
        set: &Set,
        request: &Request,
    ) -> Result<bool, Failure> {
        let values: Vec<&str> = set
            .expressions
            .iter()
            .map(|span| &sql[span.clone()])
            .collect();
        let query = format!("SELECT {}", values.join(", "));
        let only_reads = values.is_empty() || self.only_reads(&query, request).await?;
        if !only_reads && self.scope != Scope::Local {
            let message = "a SET cannot lock rows inside a global transaction; use SELECT";
            return Err(Error::unsupported(message).into());
        }
        if set.autocommits && self.server.flags().await? & status::AUTOCOMMIT == 0 {
            if set.has_several {
                self.leave_branch("autocommit together with other variables")
                    .await?;
            }
            self.commit().await?;
        }
        if set.changes_settings {
            self.leave_branch("the session's settings").await?;
            self.forget_settings();
        }
        Ok(only_reads)
    }
}
