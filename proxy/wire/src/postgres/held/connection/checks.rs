//! Refuses the statements that would behave differently than without a global transaction.

use std::sync::Arc;

use super::{Connection, Place, Step, local::Status};
use crate::{
    ErrorResponse,
    postgres::{
        codes,
        guard::{REFUSE_DESTRUCTION, REFUSE_WRITES},
        held::{
            Access, Advisory, Branch, Cursor, Host, Isolation, Kind, Options, Server, Sql,
            locks::SessionLocks, sql::mentions,
        },
    },
    target,
};

/// Fails if a temporary table hides a permanent one.
const REFUSE_HIDING: &str = "DO $$ BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_class t JOIN pg_catalog.pg_class c USING (relname)
               JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
               WHERE t.relnamespace = pg_catalog.pg_my_temp_schema() AND t.relkind IN ('r', 'p', 'v')
                 AND c.relpersistence <> 't' AND n.nspname = ANY (pg_catalog.current_schemas(false)))
    THEN RAISE syntax_error USING MESSAGE = 'accede proxy refused a temporary table'; END IF; END $$";

pub(super) fn unsupported(message: &str) -> ErrorResponse {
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
    /// Checks that a statement may run on the current server.
    pub(super) fn check(&mut self, sql: &Sql) -> Step {
        if let Some(name) = sql
            .effects
            .remote
            .as_ref()
            .filter(|_| self.scope.is_guarded())
        {
            return Err(unsupported(&format!(
                "the function {name} commits in another database at once, so it cannot run inside \
                 a global transaction; run it outside"
            ))
            .into());
        }
        self.check_session_locks(sql)?;
        if self.servers.current == Place::Own {
            return self.check_on_own(sql);
        }
        // A peer checks its statements itself.
        let wanted = self.isolation();
        if let Some(branch) = self.servers.branch() {
            check_on_held(sql, branch, self.id, &self.locks, self.options)?;
            check_snapshot(sql, branch, wanted, self.local.status)?;
        }
        Ok(())
    }

    /// Whether a statement may change rows although the client must not write. Only the server
    /// can tell, as it alone knows temporary tables and what functions do.
    pub(super) fn must_not_change_rows(&self, sql: &Sql) -> bool {
        let may_change = matches!(sql.access, Access::Call | Access::Write) || sql.may_drop_rows;
        // A check would take the transaction's snapshot ahead of its lock.
        may_change && sql.kind != Kind::Lock && !self.scope.may_write(self.local.is_ordinary)
    }

    /// The statements that must follow the client's, and the error that replaces theirs.
    pub(super) fn checks_afterwards(
        &self,
        sql: &Sql,
    ) -> Option<(&'static [&'static str], ErrorResponse)> {
        match (self.servers.current, sql.effects.kept_tables.first()) {
            (Place::Own, _) if self.must_not_change_rows(sql) => Some((
                &[REFUSE_WRITES, REFUSE_DESTRUCTION],
                self.scope.write_refusal(self.local.is_ordinary, None)?,
            )),
            (Place::Held(_), Some(name)) => Some((
                &[REFUSE_HIDING],
                unsupported(&format!(
                    "the temporary table {name:?} would hide a permanent one, which its name would \
                     mean again after the global transaction; use ON COMMIT DROP, or another name"
                )),
            )),
            _ => None,
        }
    }

    fn check_session_locks(&mut self, sql: &Sql) -> Step {
        let unlocks = sql.effects.advisory() >= Some(Advisory::Unlock);
        if unlocks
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
        let is_at_peer = |(held, peer): &mut (_, Box<Server<_>>)| {
            *held == xid && self.scope.committed != Some(xid) && self.host.is_alive(&mut peer.pipe)
        };
        let is_open = self.servers.current.xid() == Some(xid)
            || self.host.holds(xid)
            || self.servers.peer.as_mut().is_some_and(is_at_peer);
        if is_open || unlocks || sql.access == Access::None {
            return Ok(());
        }
        self.locks.held = None;
        let message = format!(
            "the advisory lock that this connection took in the global transaction {xid} ended \
             with it; unlock inside the global transaction, or lock before it begins"
        );
        Err(ErrorResponse::new(codes::NOT_IN_PREREQUISITE_STATE, &message).into())
    }

    fn check_on_own(&self, sql: &Sql) -> Step {
        let writes = match sql.access {
            // The check after the statement can tell temporary tables from others.
            Access::Write => !self.own.has_temporary_tables,
            Access::Utility => self.scope.is_guarded(),
            Access::None | Access::Read | Access::Call => {
                self.scope.is_guarded() && sql.unpreparable.is_some()
            }
        };
        if !writes || self.scope.may_write(self.local.is_ordinary) {
            return Ok(());
        }
        let table = target::name(&sql.text);
        let refusal = (self.scope).write_refusal(self.local.is_ordinary, table.as_deref());
        refusal.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Refuses what a held session cannot prepare, or cannot keep apart between its clients.
fn check_on_held<L>(
    sql: &Sql,
    branch: &Branch<L>,
    client: u64,
    locks: &SessionLocks,
    options: &Options,
) -> Step {
    if let Some(what) = sql.unpreparable.filter(|_| !options.commits_last) {
        return Err(unsupported(&format!(
            "PostgreSQL cannot prepare a transaction with {what}; start this database's proxy \
                 with --commit-last, or do it outside the global transaction"
        ))
        .into());
    }
    let is_used =
        |name: &String| sql.effects.kept_tables.contains(name) || mentions(&sql.text, name);
    let mut tables = branch.temporary_tables.iter();
    if let Some((name, _)) = tables.find(|(name, owner)| **owner != client && is_used(name)) {
        return Err(unsupported(&format!(
            "another connection of this global transaction has a temporary table {name:?}, and \
                 the two share one session; use ON COMMIT DROP, or another name"
        ))
        .into());
    }
    if let Some(Cursor::Hold(name) | Cursor::Fetch(name) | Cursor::Close(Some(name))) = &sql.cursor
        && branch
            .held_cursors
            .get(name)
            .is_some_and(|owner| *owner != client)
    {
        return Err(unsupported(&format!(
            "the cursor {name:?} belongs to another connection of this global transaction, and \
                 the two share one session; use another name"
        ))
        .into());
    }
    if sql.effects.takes == Some(Advisory::LockSession) && sql.effects.releases.is_some() {
        return Err(unsupported(
            "this statement or its function takes and releases an advisory lock, which would be \
                 free before the global commit; use pg_advisory_xact_lock",
        )
        .into());
    }
    let own = locks.held.as_ref().map(|own| &own.token);
    let is_foreign = |token: Arc<()>| !own.is_some_and(|own| Arc::ptr_eq(own, &token));
    if sql.effects.takes.is_some() && branch.locker.upgrade().is_some_and(is_foreign) {
        let message = "another connection of this global transaction holds an advisory lock, and \
                           the two share one session, so they would not exclude each other; use \
                           pg_advisory_xact_lock, or take all locks on one connection";
        return Err(ErrorResponse::new(codes::LOCK_NOT_AVAILABLE, message).into());
    }
    Ok(())
}

/// Refuses a lock if the statements after it would miss what its last holder has committed.
/// Above READ COMMITTED, the held session's snapshot is older than the lock.
fn check_snapshot<L>(sql: &Sql, branch: &Branch<L>, wanted: Isolation, status: Status) -> Step {
    let level = branch.level().unwrap_or_default();
    let is_safe = match sql.effects.takes {
        _ if level == Isolation::ReadCommitted => true,
        // The next local transaction gets a new snapshot.
        Some(Advisory::LockSession) if status == Status::Idle => {
            !branch.has_work && branch.held_cursors.is_empty()
        }
        // Without a global transaction, the snapshot would be older than the lock as well.
        Some(_) => wanted == level,
        None => sql.kind != Kind::Lock,
    };
    if is_safe {
        return Ok(());
    }
    Err(unsupported(&format!(
            "the global transaction runs at {} in this database, so the statements after this lock \
             would not see what its last holder has committed; take a session-level advisory lock \
             before the first write, or use READ COMMITTED throughout, without the proxy's --isolation",
            level.name()
        ))
        .into())
}
