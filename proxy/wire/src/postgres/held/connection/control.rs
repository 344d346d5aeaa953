//! Handles statements that control the connection or its transaction.

use std::sync::Arc;

use super::{
    Connection, Place, Step,
    checks::unsupported,
    local::{Local, Status},
    pipeline::{Effect, Owner},
};
use crate::{
    ErrorResponse, Scope,
    loss::Writes,
    postgres::{
        codes,
        held::{Access, Host, Kind, Modes, Sql},
        message::backend,
    },
};

/// The error for a statement in a transaction that has failed.
pub(super) fn aborted() -> ErrorResponse {
    let message = "current transaction is aborted, commands ignored until end of transaction block";
    ErrorResponse::new(codes::FAILED_TRANSACTION, message)
}

impl<H: Host> Connection<'_, H> {
    pub(super) async fn control(&mut self, sql: &Arc<Sql>) -> Step {
        match &sql.kind {
            Kind::Invalid(error) => return Err(error.clone().into()),
            Kind::SetScope(scope) => return self.set_scope(*scope).await,
            Kind::SetReads { waits } => {
                self.settle().await?;
                self.scope.local_reads_wait = *waits;
                self.stale_reads.clear();
                self.complete(sql, "SET");
                return Ok(());
            }
            Kind::Empty => return self.ping(sql).await,
            Kind::ShowState => return Box::pin(self.show_state()).await,
            _ if self.is_plain() => self.enter(false).await?,
            _ => self.settle().await?,
        }
        if let Some(refusal) = sql.refusal.as_ref().filter(|_| !self.is_plain()) {
            return Err(refusal.clone().into());
        }
        match (&sql.kind, self.local.place) {
            (_, Some(Place::Own)) => self.forward(sql),
            (Kind::Listen | Kind::DiscardAll, _) => return self.run_on_own(sql).await,
            (_, Some(Place::Peer(_))) => self.forward(sql),
            (Kind::End { commits, chains }, _) => return self.end(sql, *commits, *chains).await,
            (Kind::RollbackTo(_), _) => return self.savepoint(sql),
            _ if self.local.status == Status::Failed => return Err(aborted().into()),
            (Kind::Begin(modes), _) => {
                if self.local.status == Status::Open {
                    self.warn(
                        codes::ACTIVE_TRANSACTION,
                        "there is already a transaction in progress",
                    );
                }
                self.set_modes(*modes).await?;
                let is_start = sql
                    .text
                    .trim_ascii_start()
                    .first()
                    .is_some_and(|byte| byte.eq_ignore_ascii_case(&b's'));
                self.complete(
                    sql,
                    if is_start {
                        "START TRANSACTION"
                    } else {
                        "BEGIN"
                    },
                );
            }
            (Kind::SetTransaction(modes), _) => {
                self.set_modes(*modes).await?;
                self.complete(sql, "SET");
            }
            _ => return self.savepoint(sql),
        }
        // Where the next statement runs depends on whether a transaction is still open.
        if !self.is_plain() || sql.kind == Kind::DiscardAll {
            self.settle().await?;
        }
        Ok(())
    }

    /// Between local transactions, a ping needs no branch, and its XID may well have ended.
    async fn ping(&mut self, sql: &Arc<Sql>) -> Step {
        if self.is_plain() || self.local.place.is_some() || self.local.status != Status::Idle {
            self.enter(false).await?;
        }
        self.forward(sql);
        Ok(())
    }

    /// Lets the current server run a control statement.
    fn forward(&mut self, sql: &Arc<Sql>) {
        self.servers.send_statement(
            &sql.text,
            false,
            Owner::Client,
            Effect::Runs([Arc::clone(sql)].into()),
        );
    }

    /// Answers a control statement that no server runs.
    fn complete(&mut self, sql: &Arc<Sql>, tag: &str) {
        self.local.apply(sql);
        self.reply(
            backend::COMMAND_COMPLETE,
            format!("{tag}\0").as_bytes(),
            Effect::None,
        );
    }

    fn warn(&mut self, code: &str, message: &str) {
        let body = format!("SWARNING\0VWARNING\0C{code}\0M{message}\0\0");
        self.reply(backend::NOTICE_RESPONSE, body.as_bytes(), Effect::None);
    }

    /// Handles `SET accede.xid`. An open local transaction moves only at its next statement.
    async fn set_scope(&mut self, scope: Scope) -> Step {
        self.settle().await?;
        // Some workers mark only their writes.
        if (self.scope.current, scope) != (Scope::Plain, Scope::Local) {
            self.stale_reads.clear();
        }
        self.scope.set(scope);
        let is_needed = |xid| {
            Some(xid) == scope.xid()
                || self.servers.current == Place::Peer(xid)
                || self
                    .locks
                    .held
                    .as_ref()
                    .is_some_and(|locks| locks.xid == xid)
        };
        if self
            .servers
            .peer
            .as_ref()
            .is_some_and(|(xid, _)| !is_needed(*xid))
        {
            self.servers.peer = None;
        }
        self.reply(backend::COMMAND_COMPLETE, b"SET\0", Effect::None);
        Ok(())
    }

    /// Runs a statement about the connection itself on the client's own session.
    async fn run_on_own(&mut self, sql: &Arc<Sql>) -> Step {
        if self.local.status == Status::Failed {
            return Err(aborted().into());
        }
        if sql.kind == Kind::DiscardAll
            && (self.local.status == Status::Open || self.local.place.is_some())
        {
            let message = "DISCARD ALL cannot run inside a transaction block";
            return Err(ErrorResponse::new(codes::ACTIVE_TRANSACTION, message).into());
        }
        let is_implicit = self.local.status == Status::Idle && self.local.access >= Access::Write;
        if is_implicit && matches!(self.local.place, Some(Place::Peer(_))) {
            // Leaving the peer would commit the write, although a later statement may fail.
            return Err(unsupported(
                "send LISTEN and UNLISTEN apart from writes, or inside BEGIN and COMMIT",
            )
            .into());
        }
        self.switch(Place::Own).await?;
        self.forward(sql);
        let ran = self.sync().await;
        self.servers.current = self.local.place.unwrap_or(Place::Own);
        ran
    }

    async fn end(&mut self, sql: &Arc<Sql>, commits: bool, chains: bool) -> Step {
        let Local { status, modes, .. } = self.local;
        if status == Status::Idle && chains {
            let message = "AND CHAIN can only be used in transaction blocks";
            return Err(ErrorResponse::new(codes::NO_ACTIVE_TRANSACTION, message).into());
        } else if status == Status::Idle {
            self.warn(
                codes::NO_ACTIVE_TRANSACTION,
                "there is no transaction in progress",
            );
        }
        let refusal = self.local.writes.commit_refusal().filter(|_| commits);
        match (commits, status) {
            (true, Status::Failed) => self.judge(Writes::commit_aborted),
            (true, _) => self.local.writes.note_commit(),
            (false, _) => self.judge(Writes::end),
        }
        let commits = commits && status != Status::Failed;
        // Whatever happens from here on, the block has ended.
        self.local.status = Status::Idle;
        match (self.local.lost.take(), commits) {
            (Some(error), true) => return Err(error.into()),
            (None, true) => self.commit_on_held().await?,
            (_, false) => self.roll_back_on_held().await?,
        }
        if commits {
            self.keep_settings();
        }
        self.local = Local {
            modes,
            ..Local::default()
        };
        self.statements.portals.clear();
        if let Some(error) = refusal {
            return Err(error.into());
        }
        self.complete(sql, if commits { "COMMIT" } else { "ROLLBACK" });
        Ok(())
    }

    /// Puts new modes into force, if the local transaction is already open on a held session.
    async fn set_modes(&mut self, modes: Modes) -> Step {
        let before = self.modes();
        let after = modes.or(before);
        let is_read_only = |modes: Modes| modes.is_read_only == Some(true);
        let needs_restart = after.isolation.unwrap_or_default()
            != before.isolation.unwrap_or_default()
            || is_read_only(before) && !is_read_only(after);
        let is_held = self.servers.turn.is_some();
        if needs_restart && (self.local.access > Access::None || is_held && !self.suspend().await?)
        {
            let message = "SET TRANSACTION must be called before any query";
            return Err(ErrorResponse::new(codes::ACTIVE_TRANSACTION, message).into());
        }
        if self.servers.turn.is_some() && is_read_only(after) {
            self.servers
                .send_command("SET TRANSACTION READ ONLY", Effect::None);
        }
        Ok(())
    }

    /// Handles SAVEPOINT, RELEASE and ROLLBACK TO. Before the local transaction has a server, it
    /// has done nothing to roll back, so only the list changes. That also holds after the global
    /// transaction has failed, so that an ORM's clean-up does not hide the first error.
    fn savepoint(&mut self, sql: &Arc<Sql>) -> Step {
        if self.local.status == Status::Idle {
            let message = "savepoints can only be used in transaction blocks";
            return Err(ErrorResponse::new(codes::NO_ACTIVE_TRANSACTION, message).into());
        }
        match &sql.kind {
            Kind::Release(name) | Kind::RollbackTo(name)
                if self.local.savepoint(name).is_none() =>
            {
                let message = format!("savepoint {name:?} does not exist");
                return Err(ErrorResponse::new(codes::INVALID_SAVEPOINT, &message).into());
            }
            _ if self.servers.turn.is_some() => self.forward(sql),
            Kind::Release(_) => self.complete(sql, "RELEASE"),
            Kind::RollbackTo(_) => self.complete(sql, "ROLLBACK"),
            _ => self.complete(sql, "SAVEPOINT"),
        }
        Ok(())
    }
}
