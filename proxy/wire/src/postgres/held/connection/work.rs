//! What the proxy notes and sends around a client's statement that is not a control statement.

use std::sync::Arc;

use super::{
    Connection, Place, Step,
    checks::{unknown_setting, unsupported},
    local::Status,
    pipeline::{Effect, Owner},
    reads::{Read, Source},
};
use crate::{
    Scope,
    postgres::{
        guard::WATCH_TABLES,
        held::{
            Access, Argument, Host, Kind, Sql, locks,
            settings::{self, Change, Values},
            sql::mentions,
        },
        message::{self, frontend::EXECUTE},
    },
};

/// A statement with its parameters.
#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    /// The statement, or the one that it runs if it is an EXECUTE.
    sql: Arc<Sql>,
    changes: Vec<Change>,
    /// The statement may release an advisory lock.
    unlocks: bool,
}

impl<H: Host> Connection<'_, H> {
    /// Goes to the server for a statement, and sends what must precede it. `parameters` is the
    /// end of its Bind message.
    pub(super) async fn before_bind(
        &mut self,
        sql: &Arc<Sql>,
        source: Source<'_>,
        parameters: &[u8],
        is_unnamed: bool,
    ) -> Step<Run> {
        if sql.kind.names_statement() {
            self.settle().await?;
        }
        let inner = match &sql.kind {
            Kind::Execute(name) => self.statements.get(name).map(|prepared| &prepared.sql),
            _ => None,
        };
        let inner = Arc::clone(inner.unwrap_or(sql));
        self.batch.has_write |= inner.is_write();
        if self.scope.xid().is_some() {
            self.local.writes.note_statement(&inner.text);
        }
        if !matches!(inner.kind, Kind::Work | Kind::Procedure) && !Arc::ptr_eq(&inner, sql) {
            return Err(unsupported(
                "EXECUTE can only run queries through the proxy; send the statement itself",
            )
            .into());
        }
        if let Some(refusal) = inner.refusal.as_ref().filter(|_| self.scope.is_guarded()) {
            return Err(refusal.clone().into());
        }
        let only_reads = is_unnamed && sql.access == Access::Read;
        let read = Read {
            sql,
            source: source.for_probes(),
            parameters,
            only_reads,
        };
        if let Some(query) = self.waiting_query(sql) {
            Box::pin(self.await_writers(query, read)).await?;
        }
        self.enter(only_reads).await?;
        self.batch.read_began = self.waiting_query(sql).map(|_| self.host.now());
        let full = self.with_calls(&inner);
        // The values of an EXECUTE are in its own text.
        let values = match sql.kind {
            Kind::Execute(_) => &sql.text,
            _ => message::parameter_values(parameters).unwrap_or_default(),
        };
        if self.excluding_claim(&full, values).is_some() {
            Box::pin(self.await_claims(&full, values)).await?;
        }
        if self.locks_with_old_snapshot(&full) {
            Box::pin(self.check_lockers(read)).await?;
        }
        self.guard_overwrite().await?;
        let run = self.admit(full, parameters)?;
        if self.servers.is_held() {
            self.local.changes.extend(self.batch.search.changed.clone());
            self.local
                .note_locks(&run.sql, values, &self.host.catalog());
        }
        if let Kind::Prepare(name, _) | Kind::Execute(name) | Kind::Deallocate(Some(name)) =
            &sql.kind
        {
            self.servers.ensure_prepared(name, &self.statements);
        }
        // Outside a block, a procedure could commit its writes before they are checked.
        let may_commit = inner.kind == Kind::Procedure && self.local.status == Status::Idle;
        if may_commit
            && self.servers.current == Place::Own
            && !self.scope.may_write(self.local.is_ordinary)
            && !self.local.is_wrapped
        {
            self.wrap();
        }
        Ok(run)
    }

    /// Adds to a statement what the functions that it calls do.
    pub(super) fn with_calls(&self, sql: &Arc<Sql>) -> Arc<Sql> {
        let mut sql = Arc::clone(sql);
        if sql.access >= Access::Call {
            let catalog = self.host.catalog();
            let calls = Arc::clone(&sql);
            for called in calls
                .calls
                .iter()
                .filter_map(|name| catalog.functions.get(name))
            {
                Arc::make_mut(&mut sql).effects.add(called);
            }
        }
        sql
    }

    /// Checks that a statement may run on the current server, and notes what it may change.
    pub(super) fn admit(&mut self, sql: Arc<Sql>, parameters: &[u8]) -> Step<Run> {
        if self.scope.current == Scope::Plain
            && sql.access == Access::Write
            && !self.local.is_ordinary
        {
            self.host.note_unmarked_write();
        }
        self.check(&sql)?;
        let changes: Vec<_> = sql
            .sets
            .iter()
            .map(|set| Change::new(set, parameters))
            .collect();
        for (set, change) in sql.sets.iter().zip(&changes) {
            self.note_change(&sql, change)?;
            // Other names are noted when their statement has succeeded.
            if matches!(set.name, Argument::Parameter(_))
                || matches!(set.is_local, Argument::Parameter(_))
            {
                self.settings.note(change);
            }
        }
        let can_claim = self.servers.is_held() && sql.locking.is_some();
        let local = &mut self.local;
        let effects = &sql.effects;
        local.access = local.access.max(sql.access);
        local.note_snapshot_of(&sql);
        local.effects.add(effects);
        // A row that an earlier local transaction has locked is locked again without any trace.
        local.is_pinned |= effects.locks_rows && !can_claim || effects.notifies;
        let mut unlocks = false;
        if let Some(branch) = self.servers.branch() {
            unlocks = branch.note_start(&sql, self.id);
            // Neither gives the transaction an id, by which the server would show that it has work.
            local.has_work |= effects.notifies || sql.kind == Kind::Lock;
            local.has_published |=
                sql.access > Access::Read && mentions(&sql.text, "accede_outbox");
        } else if sql.access >= Access::Call {
            self.settings.has_called = true;
            if self.servers.current == Place::Own {
                self.own.note_call(effects);
            }
        }
        Ok(Run {
            sql,
            changes,
            unlocks,
        })
    }

    fn note_change(&mut self, sql: &Sql, change: &Change) -> Step {
        let local = &mut self.local;
        let settings = &mut self.settings;
        let current = self.servers.current;
        local.settings.is_changed = true;
        match (change.name.as_deref(), change.is_local) {
            (Some("accede.xid"), _) if sql.requires_xid.is_none() => {
                let message = "the proxy does not follow an XID that is set in this way; send \
                               SET accede.xid = '…' on its own";
                return Err(unsupported(message).into());
            }
            (Some(name), _) if !settings::is_copied(name) => {}
            (Some(name), true) => drop(local.settings.local_names.insert(name.to_owned())),
            (Some(name), false) => {
                local
                    .settings
                    .session_names
                    .extend(settings.affected_by(name));
                settings.is_stale |= !matches!(current, Place::Held(_));
            }
            (None, true) => local.is_pinned = true,
            (None, false) if !self.options.copied_settings.is_empty() => {}
            (None, false) if current == Place::Own => settings.has_unknown = true,
            (None, false) => return Err(unknown_setting().into()),
        }
        Ok(())
    }

    /// Sends an Execute message with this body, and the proxy's statements around it.
    pub(super) async fn run_portal(&mut self, run: &Run, body: &[u8], withholds: bool) -> Step {
        let sql = &run.sql;
        let is_held = self.servers.is_held();
        let checks = self.checks_afterwards(sql);
        if self.servers.current == Place::Own && checks.is_some() {
            self.servers.send_command(WATCH_TABLES, Effect::None);
        }
        if is_held && run.unlocks {
            self.servers
                .send_command(&locks::take_again(self.options, "xact_lock"), Effect::None);
        }
        let may_overwrite = !self.batch.search.overwritten.is_empty();
        let owner = if withholds || checks.is_some() || may_overwrite {
            Owner::ClientLater
        } else {
            Owner::Client
        };
        self.servers.send(
            EXECUTE,
            &[body],
            owner,
            Effect::Runs([Arc::clone(sql)].into()),
        );
        // What the proxy sends next depends on the outcome of these.
        if sql.kind == Kind::Copy || sql.kind.names_statement() {
            self.settle().await?;
        }
        if let Some((checks, error)) = checks {
            for check in checks {
                let owner = Owner::Refusal(error.clone());
                self.servers
                    .send_statement(check.as_bytes(), false, owner, Effect::None);
            }
        }
        if is_held && run.unlocks {
            // A rollback of this local transaction would release the transaction-level locks.
            self.servers
                .send_command(&locks::take_again(self.options, "lock"), Effect::None);
        }
        for change in run.changes.iter().filter(|_| is_held) {
            self.follow_change(change);
        }
        if may_overwrite {
            Box::pin(self.check_overwrite()).await?;
        }
        Ok(())
    }

    /// Reads a setting that a statement has just changed on a held session.
    fn follow_change(&mut self, change: &Change) {
        let Some(name) = change
            .name
            .as_ref()
            .filter(|name| settings::is_copied(name))
        else {
            return;
        };
        let names = self.settings.affected_by(name);
        if change.resets {
            // The held session has its own startup parameters, which RESET has restored.
            let initial = self
                .settings
                .initial
                .iter()
                .filter(|(name, _)| names.contains(name));
            let initial: Values = initial
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect();
            self.servers
                .send_own(settings::apply(&initial, change.is_local));
        }
        if !change.is_local {
            self.servers
                .send_command(&settings::read(&names), Effect::Settings(names));
        }
    }
}
