//! Relays a statement that may write or lock rows under `local`, once and unchanged.
//!
//! The agent waits for undecided rows before the statement, and checks again before the client gets
//! the end of its answer. For that check, a statement in autocommit mode runs in a transaction. A
//! procedure cannot, because each of its statements must commit by itself, so it only waits before.

use accede_proxy_wire::{
    mysql::{Error, Malformed, Response, answer, packet, status},
    target,
};
use accede_rm_agent::proxied::mysql::{Ordinary, migration, skips_locked};
use bytes::{Bytes, BytesMut};

use super::{Session, branch::lend, remnants::mentions, row_count::RowCount, statement::Request};
use crate::{
    limits::CHUNK_BYTES,
    mysql::{
        classify::{Kind, Piece},
        failure::Failure,
    },
};

/// How much the proxy knows about an ordinary statement.
#[derive(Clone, Copy)]
pub(super) struct Known<'a> {
    /// Its text in normal form, if the agent reads that as the server does.
    pub(super) sql: Option<&'a str>,
    /// It is one statement that takes effect completely or not at all.
    pub(super) is_atomic: bool,
}

impl Known<'_> {
    /// For a text of these kinds that the agent cannot analyze.
    pub(super) fn of_kinds(kinds: &[Kind], sql: &[u8]) -> Self {
        let is_atomic = match kinds {
            [Kind::Other(word)] if word == "SET STATEMENT" => {
                ["insert", "replace", "update", "delete"]
                    .iter()
                    .any(|verb| mentions(sql, verb))
            }
            [Kind::Other(word)] => word == "LOAD",
            kinds => kinds == [Kind::Write],
        };
        Self {
            sql: None,
            is_atomic,
        }
    }
}

impl Session<'_> {
    /// Runs a write, or another statement that may write or lock. Returns `false` if the client has received
    /// the server's error.
    pub(super) async fn local_piece(
        &mut self,
        sql: &str,
        piece: &Piece,
        request: &mut Request,
    ) -> Result<bool, Failure> {
        self.take_turns(sql, request).await?;
        let is_pending_write = piece.kind == Kind::Write && self.is_open().await?;
        if self.may_lock_undecided(sql, &piece.kind).await? {
            let is_refusal =
                |error: &Error| error.is_own() && ["0A000", "42S02"].contains(&&*error.state);
            match self.run_in_agent(sql, piece, request).await {
                Err(Failure::Statement(error)) if is_refusal(&error) => {}
                ran => {
                    self.has_plain_work |= is_pending_write && ran.is_ok();
                    self.note_ordinary(sql, None);
                    return ran.map(|()| true);
                }
            }
        }
        let known = Known {
            sql: Some(sql),
            is_atomic: match &piece.kind {
                Kind::Set(set) => !set.changes_settings && !set.has_several,
                // The statements around it would reset that count.
                Kind::Query => !mentions(&request.sql, "sql_calc_found_rows"),
                _ => true,
            },
        };
        let response = self.ordinary(known, request).await?;
        self.has_plain_work |= is_pending_write;
        Ok(response.error.is_none())
    }

    /// Waits for the statement's turns at the rows that it names.
    async fn take_turns(&mut self, sql: &str, request: &Request) -> Result<(), Failure> {
        let parameters = self.parameters(request).unwrap_or_default();
        let work = self.work(sql, parameters.as_deref()).await?;
        let waited = lend!(self, loan => async {
            loan.take_turns(work).await;
            Ok(())
        });
        self.settle(waited, work.is_in_transaction || !work.autocommits)
            .await
    }

    /// Follows each command, which may have ended the transaction.
    pub(super) async fn after_command(&mut self) -> Result<(), Failure> {
        if let Some(lender) = self
            .lender
            .as_mut()
            .filter(|it| it.loan.has_turns() || it.loan.has_messages())
            && !self.server.is_in_transaction().await?
        {
            lender.loan.give_back_turns();
            lender.loan.forget_messages();
        }
        Ok(())
    }

    /// Whether a locking read, or a write with SKIP LOCKED, covers a table with undecided rows. Only the
    /// agent can tell then which rows it returns, or skip them.
    async fn may_lock_undecided(&mut self, sql: &str, kind: &Kind) -> Result<bool, Failure> {
        let skips = matches!(kind, Kind::Query | Kind::Write) && skips_locked(sql);
        if !skips && *kind != Kind::Query {
            return Ok(false);
        }
        let mut ordinary = Ordinary::new(self.work(sql, None).await?, true);
        let meets = if skips {
            // If it were relayed, it would wait for a branch that commits while it runs.
            lend!(self, loan => loan.may_meet_undecided(&mut ordinary))
        } else {
            lend!(self, loan => loan.meets_undecided(&mut ordinary))
        };
        let is_open = self.is_open().await?;
        self.settle(meets, is_open).await
    }

    pub(super) async fn ordinary(
        &mut self,
        known: Known<'_>,
        request: &mut Request,
    ) -> Result<Response, Failure> {
        self.row_count.overwrite();
        // A restore locks `undo_log` while it fills it, so the agent could not read it.
        let is_restore = self.remnants.has_locked_tables
            && target::name(&request.sql).is_some_and(|table| table == "undo_log");
        if is_restore || known.sql.is_none() && self.is_for_other_database(request).await? {
            return self.pass(request).await;
        }
        let (bytes, parameters) = (request.sql.clone(), self.parameters(request));
        let sql = known
            .sql
            .map_or_else(|| String::from_utf8_lossy(&bytes), Into::into);
        let is_readable = known.sql.is_some() && parameters.is_ok();
        let parameters = parameters.unwrap_or_default();
        let mut work = self.work(&sql, parameters.as_deref()).await?;
        // Like a transaction's locks, these cannot be given up while the statement waits.
        work.is_in_transaction |= self.remnants.has_locked_tables;
        let mut ordinary = Ordinary::new(work, is_readable);
        let is_open = self.is_open().await?;
        if is_readable && skips_locked(&sql) {
            let rewritten = lend!(self, loan => loan.skipping_undecided(&mut ordinary));
            request.rewritten = self.settle(rewritten, is_open).await?;
        }
        // START TRANSACTION would unlock the tables, which keep branches out by themselves.
        let is_wrapped = known.is_atomic && !is_open && !self.remnants.has_locked_tables;
        if is_wrapped {
            self.server.query("START TRANSACTION").await?;
        }
        let ran = self.run_ordinary(&mut ordinary, is_open, request).await;
        if is_wrapped && matches!(ran, Err(Failure::Statement(_))) {
            self.roll_back().await?;
        }
        let (mut response, end) = ran?;
        // A procedure or a text of several statements may have written before its error.
        let holds_rows = response
            .status
            .map_or(!known.is_atomic && is_open, |flags| {
                flags & status::IN_TRANSACTION != 0
            });
        if holds_rows {
            self.check_ordinary(&mut ordinary, known, !is_wrapped)
                .await?;
        }
        if is_open {
            self.note_ordinary(&sql, answer::inserted_rows(&end).filter(|_| is_readable));
        }
        let count = answer::affected_rows(&end);
        self.row_count = RowCount::Current(count.map_or(-1, u64::cast_signed));
        if is_wrapped {
            self.end_wrapping(&mut response).await?;
        }
        let deprecates_eof = self.server.capabilities.deprecates_eof;
        let end = match response.status {
            Some(flags) => answer::with_flags(&end, deprecates_eof, flags | request.added)?.into(),
            None => end,
        };
        self.client.send([end]).await?;
        Ok(response)
    }

    fn note_ordinary(&mut self, sql: &str, inserted: Option<(u64, u64)>) {
        if let Some(lender) = &mut self.lender {
            lender.loan.note_ordinary(sql, inserted);
        }
    }

    /// Precedes the commit of a transaction that is no branch.
    pub(super) async fn order_messages(&mut self) -> Result<(), Failure> {
        if !(self.lender.as_ref()).is_some_and(|it| it.loan.has_early_messages()) {
            return Ok(());
        }
        let renumbered = lend!(self, loan => loan.renumber_messages());
        if matches!(renumbered, Err(Failure::Statement(_))) {
            self.roll_back().await?;
        }
        renumbered
    }

    /// Holds DDL back while its tables have undecided rows.
    pub(super) async fn wait_if_migration(&mut self, request: &Request) -> Result<(), Failure> {
        let Some(migration) = migration(&request.sql, self.ansi_quotes.unwrap_or_default()) else {
            return Ok(());
        };
        if self.is_for_other_database(request).await? {
            return Ok(());
        }
        let is_open = self.is_open().await?;
        let has_locks = is_open || self.remnants.has_locked_tables;
        let waited = lend!(self, loan => loan.before_migration(&migration, has_locks));
        self.settle(waited, is_open).await
    }

    /// Whether the statement neither runs in the agent's database nor names it.
    async fn is_for_other_database(&mut self, request: &Request) -> Result<bool, Failure> {
        let current = self.current_database().await?;
        match self.lend().await {
            Err(Failure::Statement(error)) if error.state == "0A000" => return Ok(true),
            lent => lent?,
        }
        let served = self
            .lender
            .as_ref()
            .expect("`lend` was called")
            .loan
            .database();
        let prepared = request.id.and_then(|id| self.prepared.get(&id));
        let origin = prepared.and_then(|statement| statement.origin.as_deref());
        let texts = [
            Some(&request.sql[..]),
            origin.or(current.as_deref().map(str::as_bytes)),
        ];
        Ok(!texts
            .into_iter()
            .flatten()
            .any(|text| mentions(text, served)))
    }

    /// Waits, sends the statement, and relays its response up to the last packet, which it returns.
    async fn run_ordinary(
        &mut self,
        ordinary: &mut Ordinary<'_>,
        is_open: bool,
        request: &mut Request,
    ) -> Result<(Response, Bytes), Failure> {
        let waited = lend!(self, loan => loan.before_ordinary(ordinary));
        self.settle(waited, is_open).await?;
        let shape = self.send_request(request).await?;
        let mut response = self.server.response(shape);
        let (mut output, mut continues) = (BytesMut::new(), false);
        loop {
            let frame = tokio::select! {
                biased;
                frame = self.server.link.frame() => frame?,
                filled = self.client.fill(), if self.client.input.is_empty() => {
                    filled?;
                    continue;
                }
            };
            if !std::mem::replace(&mut continues, frame.len() == packet::FULL_FRAME) {
                response.advance(&frame)?;
            }
            if response.is_done() {
                self.client.write(&output).await?;
                self.server.note(&response);
                return Ok((response, frame));
            }
            packet::write_frame(&mut output, &mut self.client.sequence, &frame);
            if response.awaits_file || output.len() >= CHUNK_BYTES {
                self.client.write(&output.split()).await?;
            }
            if std::mem::take(&mut response.awaits_file) {
                self.relay_file().await?;
            }
        }
    }

    /// Rolls the transaction back, unless the statement has left all undecided rows alone.
    async fn check_ordinary(
        &mut self,
        ordinary: &mut Ordinary<'_>,
        known: Known<'_>,
        is_open: bool,
    ) -> Result<(), Failure> {
        let mut error = match lend!(self, loan => loan.after_ordinary(ordinary)) {
            Err(Failure::Statement(error)) => error,
            checked => return checked,
        };
        // A part of an unknown text may have committed, so a driver must not send it again.
        if !known.is_atomic {
            error = Error::rollback(error.reason());
        }
        self.abort(&error, is_open).await?;
        Err(error.into())
    }

    /// Ends the transaction that the proxy has started, and keeps what that clears in the session.
    async fn end_wrapping(&mut self, response: &mut Response) -> Result<(), Failure> {
        self.row_count.overwrite();
        if response.warnings > 0 || response.error.is_some() {
            self.warnings = self.server.query("SHOW WARNINGS").await.unwrap_or_default();
        }
        if response.error.is_some() {
            // If the error has closed the connection, the client must still receive it.
            return match self.roll_back().await {
                Err(Failure::Lost) => Ok(()),
                rolled_back => rolled_back,
            };
        }
        let committed = self.server.query("COMMIT AND NO CHAIN NO RELEASE").await;
        if let Err(Failure::Statement(_)) = committed {
            self.roll_back().await?;
        }
        committed?;
        self.has_plain_work = false;
        let flags = response.status.ok_or(Malformed)? & !status::OF_SESSION;
        response.status = Some(flags | self.server.flags().await?);
        Ok(())
    }
}
