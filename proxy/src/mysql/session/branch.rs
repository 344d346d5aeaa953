//! Gives a session's writes to the agent, and keeps the client's view of its transaction true when
//! something fails.

use accede_proxy_wire::{
    Scope,
    loss::Writes,
    mysql::{Error, answer::Correction, status},
    target::{self, Targets},
};
use accede_rm_agent::proxied::mysql::{Parameter, ROLLBACK, Work};

use super::{Session, row_count::RowCount, statement::Request};
use crate::{
    monitoring::Commit,
    mysql::{
        Served,
        classify::{Kind, Piece, first_word},
        failure::{Failure, fatal},
        lender::Lender,
    },
};

/// Runs a call on the session's loan, which must exist.
macro_rules! lend {
    ($session:ident, $loan:ident => $call:expr) => {{
        let lender = $session.lender.as_deref_mut().expect("`lend` was called");
        let crate::mysql::lender::Lender { loan: $loan, pipe } = lender;
        let ends = (&mut *$session.client, &mut $session.server);
        pipe.drive(ends, &$session.shared.clients.cancels, $call)
            .await
    }};
}
pub(super) use lend;

impl Session<'_> {
    pub(super) fn has_branch(&self) -> bool {
        self.lender
            .as_ref()
            .is_some_and(|lender| lender.loan.has_branch())
    }

    /// Whether the branch has changed rows.
    pub(super) fn has_written(&self) -> bool {
        self.lender
            .as_ref()
            .is_some_and(|lender| lender.loan.has_written())
    }

    /// Follows the end of a transaction that was no branch.
    pub(super) fn forget_reads(&mut self) {
        if let Some(lender) = &mut self.lender {
            lender.loan.forget_reads();
            lender.loan.give_back_turns();
        }
    }

    pub(super) async fn current_database(&mut self) -> Result<Option<String>, Failure> {
        if self.database.is_none() {
            self.database = Some(self.server.value("DATABASE()").await?);
        }
        Ok(self.database.clone().flatten())
    }

    /// Lends the session to the agent of its database, unless it is lent already.
    pub(super) async fn lend(&mut self) -> Result<(), Failure> {
        if self.has_branch() || self.lender.is_some() && self.ansi_quotes.is_some() {
            return Ok(());
        }
        let pool = match &self.shared.served {
            Served::One(pool) => pool.clone(),
            Served::Many(databases) => {
                let none =
                    || Error::unsupported("the session has no database; name one when you connect");
                let database = self.current_database().await?.ok_or_else(none)?;
                databases
                    .pool(&database)
                    .await
                    .map_err(Error::unsupported)?
            }
        };
        if let Some(other) = self.lender.take_if(|lender| !lender.loan.serves(&pool)) {
            other.close(&mut self.server).await?;
        }
        if self.lender.is_none() {
            self.pool = Some(pool.clone());
            self.lender = Some(Box::new(Lender::connect(pool, &self.server).await?));
        }
        Ok(())
    }

    /// Returns whether the session has `ANSI_QUOTES`. Fails if its statements could be misread.
    pub(super) async fn check_settings(&mut self) -> Result<bool, Failure> {
        self.lend().await?;
        if let Some(ansi_quotes) = self.ansi_quotes {
            return Ok(ansi_quotes);
        }
        let is_open = self.is_open().await?;
        self.row_count.overwrite();
        let checked = lend!(self, loan => loan.check_settings());
        let ansi_quotes = self.settle(checked, is_open).await?;
        Ok(*self.ansi_quotes.insert(ansi_quotes))
    }

    /// Whether the client takes itself to be in a transaction.
    pub(super) async fn is_open(&mut self) -> Result<bool, Failure> {
        let flags = self.server.flags().await?;
        Ok(flags & status::IN_TRANSACTION != 0 || flags & status::AUTOCOMMIT == 0)
    }

    /// Whether the server has rolled the branch back. Without `autocommit`, it reports no transaction
    /// before a table is used. A rollback that goes unnoticed then makes the commit fail.
    async fn has_lost_branch(&mut self) -> Result<bool, Failure> {
        let has_written = match &self.lender {
            Some(lender) if lender.loan.has_branch() => lender.loan.has_written(),
            _ => return Ok(false),
        };
        let flags = self.server.flags().await?;
        Ok(flags & status::IN_TRANSACTION == 0 && (has_written || flags & status::AUTOCOMMIT != 0))
    }

    pub(super) async fn work<'w>(
        &mut self,
        sql: &'w str,
        parameters: Option<&'w [Parameter]>,
    ) -> Result<Work<'w>, Failure> {
        self.check_not_aborted()?;
        self.lend().await?;
        if let Some(lender) = &mut self.lender {
            lender
                .loan
                .set_reader(self.reader, self.own_level.map(|it| it.repeats_reads));
        }
        // A write could commit by itself, without an undo record.
        if self.has_lost_branch().await? {
            return Err(fatal("the database has ended the branch's transaction"));
        }
        let flags = self.server.flags().await?;
        self.expire_snapshot();
        if let (Some(xid), Some(snapshot), Some(lender)) =
            (self.scope.xid(), self.remnants.snapshot, &mut self.lender)
            && snapshot.recorded_for != Some(xid)
        {
            lender
                .loan
                .inherit_snapshot(xid, snapshot.undos, snapshot.since)
                .await?;
        }
        Ok(Work {
            xid: self.scope.xid(),
            sql,
            parameters,
            is_in_transaction: flags & status::IN_TRANSACTION != 0,
            autocommits: flags & status::AUTOCOMMIT != 0,
        })
    }

    /// Whether a query neither writes nor locks. Under `local`, nothing is refused.
    pub(super) async fn only_reads(
        &mut self,
        sql: &str,
        request: &Request,
    ) -> Result<bool, Failure> {
        let work = self.work(sql, request.id.map(|_| &[][..])).await?;
        let lender = self.lender.as_mut().expect("`lend` was called");
        match lender.loan.only_reads(work).await.map_err(Failure::from) {
            // What the agent refuses may write, except for `ROW_COUNT()`. Its other failures must not
            // stop reads.
            Err(Failure::Statement(error)) if self.scope == Scope::Local => {
                Ok(error.state != "0A000" || error.message.contains("ROW_COUNT()"))
            }
            Err(failure) => self.settle(Err(failure), work.is_in_transaction).await,
            only_reads => only_reads,
        }
    }

    /// Runs a write, a locking read or a savepoint command, and answers it.
    pub(super) async fn run_in_agent(
        &mut self,
        sql: &str,
        piece: &Piece,
        request: &Request,
    ) -> Result<(), Failure> {
        if self.scope == Scope::Closed {
            return Err(Error::unsupported(
                "this statement writes or locks rows, but accede.xid is 'closed', because its \
                 global transaction accepts no more work; do it before the request responds",
            )
            .into());
        }
        let parameters = self.parameters(request)?;
        let work = self.work(sql, parameters.as_deref()).await?;
        let is_open = work.is_in_transaction || !work.autocommits;
        let checked = self.check_temporary_tables(work).await;
        self.settle(checked, is_open).await?;
        self.apply_limits(piece, |name, value| {
            format!("@accede_{name} = @@{name}, {name} = {value}")
        })
        .await?;
        let ran = lend!(self, loan => loan.run(work));
        let has_run = !matches!(&ran, Err(Failure::Statement(error)) if !error.is_own());
        if !is_open && piece.kind == Kind::Write && has_run && self.scope != Scope::Local {
            self.count_commit(&ran);
        }
        let ran = self.settle(ran, is_open).await;
        if matches!(ran, Ok(_) | Err(Failure::Statement(_))) {
            // The outcome must reach the client, whatever happens to the session's limits.
            let _ = self
                .apply_limits(piece, |name, _| format!("{name} = @accede_{name}"))
                .await;
        }
        let answer = ran?;
        let target = (piece.kind == Kind::Write && answer.affected_rows > 0)
            .then(|| target::of(sql.as_bytes()));
        if !is_open {
            self.note_committed(&Targets::from_iter(target));
        } else if let Some(xid) = self.scope.xid().filter(|_| self.has_written()) {
            let is_insert = first_word(sql.as_bytes()).eq_ignore_ascii_case("insert");
            if target.is_some() || !self.writes.has_written() {
                self.writes.note_change(xid, target, is_insert);
            } else if piece.kind == Kind::Write && !is_insert {
                self.writes.note_miss();
            }
        }
        let pipe = &mut self.lender.as_mut().expect("`lend` was called").pipe;
        let correction = Correction {
            added_columns: answer.added_columns,
            skipped_rows: answer.skipped_rows,
            affected_rows: answer.affected_rows,
            last_insert_id: answer.last_insert_id,
            warnings: pipe.warning_count,
            ..Correction::default()
        };
        self.warnings = std::mem::take(&mut pipe.warnings);
        self.row_count = RowCount::Lost;
        let response = pipe.take_kept();
        self.answer(&response, correction, request).await
    }

    pub(super) fn parameters(
        &mut self,
        request: &Request,
    ) -> Result<Option<Vec<Parameter>>, Error> {
        let Some(statement) = request.id.and_then(|id| self.prepared.get_mut(&id)) else {
            return Ok(None);
        };
        let parameters = statement.parameters(&request.command)?.into_iter();
        let convert = |([kind, flags], value): ([u8; 2], _)| Parameter {
            kind,
            is_unsigned: flags & 0x80 != 0,
            value,
        };
        Ok(Some(parameters.map(convert).collect()))
    }

    /// The agent rewrites a statement into several, so the limits of its `SET STATEMENT` become the
    /// session's for that time.
    async fn apply_limits(
        &mut self,
        piece: &Piece,
        assign: fn(&str, &str) -> String,
    ) -> Result<(), Failure> {
        if !piece.limits.is_empty() {
            let assignments = piece.limits.iter().map(|(name, value)| assign(name, value));
            let sql = format!("SET {}", assignments.collect::<Vec<_>>().join(", "));
            self.server.query(&sql).await?;
        }
        Ok(())
    }

    /// Commits the branch, if there is one. After an error the transaction is rolled back.
    pub(super) async fn commit(&mut self) -> Result<(), Failure> {
        if let Err(error) = self.check_not_aborted() {
            self.judge(Writes::commit_aborted).await;
            self.roll_back().await?;
            return Err(error.into());
        }
        self.judge(Writes::go_on).await;
        if !self.has_branch() {
            self.writes = Writes::default();
            return self.order_messages().await;
        }
        self.writes.note_commit();
        let committed = lend!(self, loan => loan.commit());
        self.count_commit(&committed);
        match committed {
            Ok(()) => {
                let writes = std::mem::take(&mut self.writes);
                self.note_committed(writes.kept_targets());
            }
            Err(Failure::Statement(_)) => self.roll_back().await?,
            Err(_) => {}
        }
        committed
    }

    fn count_commit<T>(&self, result: &Result<T, Failure>) {
        let (commit, error) = match result {
            Ok(_) => (Commit::Committed, None),
            Err(Failure::Statement(error)) if error.number == Error::DEADLOCK => {
                (Commit::Retryable, Some(error))
            }
            Err(Failure::Statement(error)) => (Commit::Refused, Some(error)),
            Err(Failure::Fatal(error)) => (Commit::ConnectionLost, Some(error)),
            Err(Failure::Lost) => (Commit::ConnectionLost, None),
        };
        self.shared.clients.metrics.count_commit(commit);
        if let Some(error) = error {
            let xid = self.scope.xid().map(tracing::field::display);
            tracing::info!(
                xid,
                code = error.number,
                error = error.message,
                "a local transaction did not commit"
            );
        }
    }

    /// Rolls back the transaction, whatever state its branch is in.
    pub(super) async fn roll_back(&mut self) -> Result<(), Failure> {
        let is_spent =
            |lender: &mut Box<Lender>| !lender.is_usable() || lender.pipe.has_unread_output();
        if let Some(spent) = self.lender.take_if(is_spent) {
            spent.close(&mut self.server).await?;
        }
        if let Some(lender) = &mut self.lender {
            lender.loan.abandon();
        }
        self.forget_reads();
        (self.aborted, self.has_plain_work) = (None, false);
        self.must_run(ROLLBACK).await
    }

    /// Runs a text without which the transaction's state is unknown.
    pub(super) async fn must_run(&mut self, sql: &str) -> Result<(), Failure> {
        match self.server.query(sql).await {
            Err(Failure::Statement(error)) => {
                Err(fatal(format!("cannot roll back: {}", error.message)))
            }
            result => result.map(drop),
        }
    }

    /// Passes on the result of a call on the loan, once the session is in order again.
    pub(super) async fn settle<T>(
        &mut self,
        result: Result<T, Failure>,
        was_open: bool,
    ) -> Result<T, Failure> {
        if let Err(Failure::Statement(error)) = &result {
            if let Some(lender) = &mut self.lender {
                lender.pipe.take_kept();
            }
            self.recover(error, was_open).await?;
        }
        result
    }

    /// Follows a failed statement, which may have cost more than itself. `was_open` says that the
    /// client took itself to be in a transaction.
    pub(super) async fn recover(&mut self, error: &Error, was_open: bool) -> Result<(), Failure> {
        let is_deadlock = error.number == Error::DEADLOCK;
        let is_unusable = self
            .lender
            .as_ref()
            .is_some_and(|lender| !lender.is_usable());
        let is_lost = self.has_lost_branch().await?;
        if !is_deadlock && !is_unusable && !is_lost {
            return Ok(());
        }
        self.abort(error, was_open).await
    }

    /// Ends a branch that has not written, and keeps its transaction with its locks and savepoints.
    /// `what` names the thing that cannot change otherwise.
    pub(super) async fn leave_branch(&mut self, what: &str) -> Result<(), Failure> {
        if !self.has_branch() {
            return Ok(());
        }
        if self.has_written() {
            return Err(has_written(what).into());
        }
        let left = lend!(self, loan => loan.leave());
        self.settle(left, true).await
    }

    pub(super) async fn set_scope(&mut self, scope: Scope) -> Result<(), Failure> {
        let scope = scope.or(self.server.default_scope);
        if scope == self.scope {
            return Ok(());
        }
        self.suspend_deadlock().await?;
        let is_checked = |scope| matches!(scope, Scope::Global(_) | Scope::Closed);
        if self.has_plain_work && is_checked(scope) && self.server.is_in_transaction().await? {
            return Err(has_written("its XID").into());
        }
        if self.remnants.has_locked_tables && is_checked(scope) {
            let message = "a session with locked tables cannot set an XID; UNLOCK TABLES first";
            return Err(Error::unsupported(message).into());
        }
        self.leave_branch("its XID").await?;
        if self.aborted.is_none() {
            self.judge(Writes::end).await;
        }
        if self.has_savepoint {
            self.writes.note_early_savepoint();
        }
        if let Served::Many(_) = self.shared.served {
            self.forget_settings();
        }
        self.scope = scope;
        self.resume_deadlock().await
    }
}

fn has_written(what: &str) -> Error {
    Error::unsupported(format!(
        "a local transaction that has written cannot change {what}; commit it or roll it back first"
    ))
}
