//! What the proxy checks and sends around a client's statement that is not a control statement.

use std::sync::Arc;

use super::{
    Connection, Place, Step,
    output::{Effect, Owner},
};
use crate::{
    ErrorResponse, Scope, codes,
    held::{
        Access, Advisory, Host, Kind, Sql, locks,
        settings::{self, ALL, Change, Values},
    },
    message::frontend::EXECUTE,
};

/// Fails if the transaction has written to a table that other sessions can see. The error is one
/// that [`Owner::Refusal`] replaces.
const REFUSE_WRITES: &str = "DO $$ BEGIN
    IF pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL THEN
      IF EXISTS (SELECT FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_class c ON c.oid = l.relation
                 WHERE l.pid = pg_catalog.pg_backend_pid() AND l.mode = 'RowExclusiveLock'
                   AND c.relkind IN ('r', 'p', 'f') AND c.relpersistence <> 't' AND c.oid >= 16384)
      THEN RAISE syntax_error USING MESSAGE = 'accede proxy refused a write'; END IF;
    END IF; END $$";

/// A statement with its parameters.
#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    /// The statement, or the one that it runs if it is an EXECUTE.
    sql: Arc<Sql>,
    changes: Vec<Change>,
    /// The statement may release an advisory lock.
    unlocks: bool,
}

fn unsupported(message: &str) -> ErrorResponse {
    ErrorResponse::new(codes::FEATURE_NOT_SUPPORTED, message)
}

/// The error for a setting whose name is computed.
pub(super) fn unknown_setting() -> ErrorResponse {
    unsupported(
        "this connection calls set_config for its session with a computed name, so the proxy cannot \
         copy the setting between the connection and a held session; use a constant or a \
         parameter, or list the names with the proxy's --copy-setting",
    )
}

impl<H: Host> Connection<'_, H> {
    /// The error for a write on the client's own session, if it must not write there.
    pub(super) fn guard(&self) -> Option<ErrorResponse> {
        match self.scope {
            Scope::Plain if self.requires_xid && !self.local.is_ordinary => Some(unsupported(
                "this connection requires an XID to write, and has none; pass the XID on to this \
                 code, or mark the write as ordinary with SET accede.xid = 'local'",
            )),
            Scope::Plain | Scope::Local => None,
            Scope::Closed => Some(ErrorResponse::new(
                codes::READ_ONLY_TRANSACTION,
                "the request has responded, so its global transaction accepts no more writes; \
                 write before the response, or mark the write as ordinary",
            )),
            Scope::Global(xid) => Some(ErrorResponse::new(
                codes::TRANSACTION_ROLLBACK,
                &format!(
                    "the global transaction {xid} has committed, so it accepts no more writes; \
                     finish the work before the commit, or run it in a new transaction"
                ),
            )),
        }
    }

    /// Goes to the server for a statement, and sends what must precede it. `parameters` is the end
    /// of its Bind message.
    pub(super) async fn before_bind(
        &mut self,
        sql: &Arc<Sql>,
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
        if inner.kind != Kind::Work && !Arc::ptr_eq(&inner, sql) {
            return Err(unsupported(
                "EXECUTE can only run queries through the proxy; send the statement itself",
            )
            .into());
        }
        if let Some(refusal) = inner.refusal.as_ref().filter(|_| self.scope.is_guarded()) {
            return Err(refusal.clone().into());
        }
        self.enter(is_unnamed && sql.access == Access::Read).await?;
        let run = self.admit(&inner, parameters)?;
        if let Kind::Prepare(name, _) | Kind::Execute(name) | Kind::Deallocate(Some(name)) =
            &sql.kind
        {
            self.ensure_prepared(name);
        }
        if self.servers.branch().is_some() && inner.held_text.is_some() {
            self.send_start_time();
        }
        Ok(run)
    }

    /// Checks that a statement may run on the current server, and notes what it may change.
    pub(super) fn admit(&mut self, sql: &Arc<Sql>, parameters: &[u8]) -> Step<Run> {
        let mut run = Run {
            sql: Arc::clone(sql),
            changes: sql
                .sets
                .iter()
                .map(|set| Change::new(set, parameters))
                .collect(),
            unlocks: sql.advisory >= Some(Advisory::Unlock),
        };
        self.check_session_locks(&run)?;
        match self.servers.current {
            Place::Own => self.admit_on_own(sql)?,
            Place::Held(_) => self.admit_on_held(&mut run)?,
            Place::Peer(_) => {}
        }
        let is_held = self.servers.branch().is_some();
        let (local, settings) = (&mut self.local, &mut self.settings);
        local.access = local.access.max(sql.access);
        settings.has_called |= !is_held && sql.access >= Access::Call;
        for change in &run.changes {
            local.has_changed_settings = true;
            local.is_pinned |= !local.savepoints.is_empty();
            match (&change.name, change.is_local) {
                (Some(name), _) if !settings::is_copied(name) => {}
                (Some(name), true) => drop(local.local_names.insert(name.clone())),
                (Some(name), false) => {
                    settings.is_stale |= !is_held;
                    if name != ALL {
                        settings.names.extend(settings.affected_by(name));
                    }
                }
                (None, true) => local.is_pinned = true,
                (None, false) if !self.options.copied_settings.is_empty() => {}
                (None, false) if self.servers.current == Place::Own => settings.has_unknown = true,
                (None, false) => return Err(unknown_setting().into()),
            }
        }
        Ok(run)
    }

    fn check_session_locks(&mut self, run: &Run) -> Step {
        if run.unlocks
            && self.servers.current != Place::Own
            && self.locks.own > 0
            && self.locks.held.is_none()
        {
            return Err(unsupported(
                "this connection took its advisory lock outside the global transaction, and cannot \
                 release it while that is undecided; unlock after the global transaction, or lock \
                 inside it",
            )
            .into());
        }
        let Some(xid) = self.locks.held.as_ref().map(|locks| locks.xid) else {
            return Ok(());
        };
        let is_at_peer = |(held, peer): &mut (_, Box<crate::held::Server<_>>)| {
            *held == xid && self.committed != Some(xid) && self.host.is_alive(&mut peer.pipe)
        };
        let is_open = self.servers.current.xid() == Some(xid)
            || self.host.holds(xid)
            || self.servers.peer.as_mut().is_some_and(is_at_peer);
        if is_open || run.unlocks || run.sql.access == Access::None {
            return Ok(());
        }
        self.locks.held = None;
        let message = format!(
            "the advisory lock that this connection took in the global transaction {xid} ended \
             with it; unlock inside the global transaction, or lock before it begins"
        );
        Err(ErrorResponse::new(codes::NOT_IN_PREREQUISITE_STATE, &message).into())
    }

    fn admit_on_own(&mut self, sql: &Sql) -> Step {
        let writes = match sql.access {
            // The check after the statement can tell temporary tables from others.
            Access::Write => !self.has_temporary_tables,
            Access::Utility => self.scope.is_guarded(),
            Access::None | Access::Read | Access::Call => {
                self.scope.is_guarded() && sql.unpreparable.is_some()
            }
        };
        if writes && let Some(error) = self.guard() {
            return Err(error.into());
        }
        self.has_temporary_tables |= sql.is_temporary;
        self.has_own_sequences |= sql.access >= Access::Call;
        Ok(())
    }

    fn admit_on_held(&mut self, run: &mut Run) -> Step {
        let (catalog, sql) = (self.host.catalog(), &run.sql);
        let notifies = sql
            .calls
            .iter()
            .any(|name| catalog.notifying.contains(name));
        let may_lock = sql.calls.iter().any(|name| catalog.locking.contains(name));
        if let Some(what) = sql.unpreparable.filter(|_| !self.options.commits_last) {
            return Err(unsupported(&format!(
                "PostgreSQL cannot prepare a transaction with {what}; start this database's proxy \
                 with --commit-last, or do it outside the global transaction"
            ))
            .into());
        }
        let Some(branch) = self.servers.branch() else {
            return Ok(());
        };
        let is_own = |token: &Arc<()>| {
            self.locks
                .held
                .as_ref()
                .is_some_and(|own| Arc::ptr_eq(&own.token, token))
        };
        let takes_lock = sql.advisory.is_some() && !run.unlocks;
        if takes_lock && branch.locker.upgrade().is_some_and(|token| !is_own(&token)) {
            let message = "another connection of this global transaction holds an advisory lock, and \
                           the two share one session, so they would not exclude each other; use \
                           pg_advisory_xact_lock, or take all locks on one connection";
            return Err(ErrorResponse::new(codes::LOCK_NOT_AVAILABLE, message).into());
        }
        run.unlocks |= may_lock;
        // Pools release all locks whenever they take a connection back, whether it has any or not.
        run.unlocks &=
            may_lock || branch.has_advisory_locks || sql.advisory != Some(Advisory::UnlockAll);
        branch.has_advisory_locks |= takes_lock || run.unlocks;
        branch.has_held_cursors |= sql.holds_cursor;
        branch.has_ddl |= sql.access == Access::Utility;
        // Neither gives the transaction an id, by which the server would show that it has work.
        self.local.has_work |= notifies || sql.unpreparable.is_some() || sql.kind == Kind::Lock;
        Ok(())
    }

    /// Sends an Execute message with this body, and the proxy's statements around it.
    pub(super) async fn run_portal(&mut self, run: &Run, body: &[u8], withholds: bool) -> Step {
        let (sql, is_held) = (&run.sql, self.servers.branch().is_some());
        let may_write = self.servers.current == Place::Own
            && matches!(sql.access, Access::Call | Access::Write);
        let guard = may_write.then(|| self.guard()).flatten();
        if is_held && run.unlocks {
            self.send_command(&locks::take_again(self.options, "xact_lock"), Effect::None);
        }
        let owner = if withholds || guard.is_some() {
            Owner::ClientLater
        } else {
            Owner::Client
        };
        self.send(
            EXECUTE,
            &[body],
            owner,
            Effect::Runs([Arc::clone(sql)].into()),
        );
        // What the proxy sends next depends on the outcome of these.
        if sql.kind == Kind::Copy || sql.kind.names_statement() || sql.drops_on_commit.is_some() {
            self.settle().await?;
        }
        if let Some(error) = guard {
            self.send_statement(
                REFUSE_WRITES.as_bytes(),
                false,
                Owner::Refusal(error),
                Effect::None,
            );
        }
        if is_held && run.unlocks {
            // A rollback of this local transaction would release the transaction-level locks.
            self.send_command(&locks::take_again(self.options, "lock"), Effect::None);
        }
        for change in run.changes.iter().filter(|_| is_held) {
            self.follow_change(change);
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
            self.send_own(settings::apply(&initial, change.is_local));
        }
        if !change.is_local {
            self.send_command(&settings::read(&names), Effect::Settings(names));
        }
    }
}
