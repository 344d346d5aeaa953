//! Commits a local transaction on the held session.
//!
//! The server's transaction stays open, so the proxy itself does what a commit would do: it checks
//! deferred constraints, closes cursors and empties temporary tables. [`plan`] decides which of that
//! is needed, and whether the client must wait for it.

mod plan;
#[cfg(test)]
mod tests;

use self::plan::{Command, Commit, Plan};
use super::{
    Connection, Place, Step, Stop,
    held::RELEASE,
    messages::ignore_skip,
    pipeline::{Effect, Owner},
    send::NAME,
};
use crate::postgres::{
    held::{Access, Advisory, Host, settings},
    message::frontend,
    state,
};

const CHECK_CONSTRAINTS: &str = "SET CONSTRAINTS ALL IMMEDIATE";
const DEFER_CONSTRAINTS: &str = "SET CONSTRAINTS ALL DEFERRED";
const CLOSE_CURSORS: &str = "CLOSE ALL";

const EQUAL_TIMES: &str = "two local transactions have written now() to one table, and got the same \
    time, because it stands still in a held session; use clock_timestamp() if the order of the rows \
    matters";

/// Takes back what `SET CONSTRAINTS ALL DEFERRED` does to constraints that begin as immediate.
const RESTORE_IMMEDIATE: &str = "DO $$ DECLARE names text; BEGIN
    SELECT string_agg(DISTINCT format('%s.%I', connamespace::regnamespace, conname), ',') INTO names
    FROM pg_catalog.pg_constraint WHERE condeferrable AND NOT condeferred
      AND has_schema_privilege(connamespace, 'USAGE') AND NOT pg_is_other_temp_schema(connamespace);
    IF names IS NOT NULL THEN EXECUTE 'SET CONSTRAINTS ' || names || ' IMMEDIATE'; END IF; END $$";

impl<H: Host> Connection<'_, H> {
    /// Does what a commit does, except that the rows stay invisible and locked.
    pub(super) async fn commit_on_held(&mut self) -> Step {
        if self.servers.turn.is_none() {
            return self.settle().await;
        }
        if let Err(stop) = self.run_commit().await {
            // A failed commit rolls back, whatever savepoints the client has.
            self.local.savepoints.clear();
            if matches!(stop, Stop::Skip) {
                ignore_skip(self.sync().await)?;
                self.recover().await?;
            }
            return Err(stop);
        }
        self.report_changes().await?;
        self.keep_settings();
        self.record_commit();
        self.release_turn();
        Ok(())
    }

    /// Makes the plan and carries it out.
    async fn run_commit(&mut self) -> Step {
        let catalog = self.host.catalog();
        let is_settled = self.servers.pipeline.is_idle() && self.batch.error.is_none();
        let is_work_known = self.servers.pipeline.is_work_known;
        let Some(branch) = self.servers.branch() else {
            return self.settle().await;
        };
        if self.local.access > Access::Read {
            let created = [&self.local.effects, &catalog.triggers];
            let emptied = created.into_iter().flat_map(|it| &it.emptied_tables);
            branch.emptied_tables.extend(emptied.cloned());
        }
        let commit = Commit {
            local: &self.local,
            branch,
            catalog: &catalog,
            options: self.options,
            is_settled,
            is_work_known,
        };
        match commit.plan() {
            Plan::Postpone(statements) => {
                branch.postponed = statements;
                Ok(())
            }
            Plan::Run(commands) => {
                for command in commands {
                    self.send_commit_command(command);
                }
                self.sync().await
            }
        }
    }

    fn send_commit_command(&mut self, command: Command) {
        let servers = &mut self.servers;
        match command {
            Command::CheckConstraints => {
                servers.send_command(CHECK_CONSTRAINTS, Effect::None);
                servers.send_command(DEFER_CONSTRAINTS, Effect::None);
            }
            Command::RestoreImmediate => servers.send_command(RESTORE_IMMEDIATE, Effect::None),
            Command::ReadSettings(names) => {
                servers.send_command(&settings::read(&names), Effect::Settings(names));
            }
            Command::CloseCursors => servers.send_command(CLOSE_CURSORS, Effect::None),
            Command::CloseCursorsWithoutHold => {
                servers.send(frontend::CLOSE, &[b"P\0"], Owner::Proxy, Effect::None);
                servers.send_command(&close_cursors_without_hold(), Effect::None);
            }
            Command::EndTemporaryTables { dropped, emptied } => {
                servers.send_command(&end_temporary_tables(&dropped, &emptied), Effect::None);
            }
            Command::AskForWork(question) => {
                servers.send_command(&question.sql(self.options), Effect::Work);
            }
            Command::RestoreTimeouts => self.send_timeouts(),
            Command::Release => servers.send_command(RELEASE, Effect::None),
        }
    }

    /// Makes permanent what a local transaction has set for the session.
    pub(super) fn keep_settings(&mut self) {
        let values = self.local.settings.take_session_values();
        self.settings.update(values);
    }

    /// Adds a committed local transaction to its branch.
    fn record_commit(&mut self) {
        let local = &mut self.local;
        let (Place::Held(xid), Some(branch)) = (self.servers.current, self.servers.branch()) else {
            return;
        };
        if local.writes.has_written() {
            state::announce_writes(&mut self.client.pipe.output, xid);
        }
        if let Some(transaction) = &mut branch.transaction {
            // After a lock, the next local transaction needs a new snapshot.
            transaction.has_committed = local.effects.takes != Some(Advisory::LockSession);
        }
        branch.has_work |= local.has_work;
        branch.losses.note_commit(local.writes.kept_targets());
        if !branch.timed_tables.is_disjoint(&local.timed_tables) {
            self.host.warn_once(EQUAL_TIMES);
        }
        branch.timed_tables.append(&mut local.timed_tables);
        branch.server.settings = local.has_only_read().then_some(self.settings.version);
    }

    /// Sends the commit of the session's last local transaction, if that was postponed.
    pub(super) fn send_postponed(&mut self) {
        let postponed = self.servers.branch().map(|branch| branch.postponed);
        if let Some([earlier @ .., last]) = postponed {
            for sql in earlier {
                self.servers.send_command(sql, Effect::None);
            }
            self.servers.send_command(last, Effect::Commits);
        }
    }

    /// Asks now whether a read has given the branch work, so that its commit need not.
    pub(super) fn ask_for_work(&mut self) {
        let is_known = self.servers.pipeline.is_work_known;
        if self.servers.branch().is_some_and(|branch| !branch.has_work) && !is_known {
            let question = plan::Question::TransactionId.sql(self.options);
            self.servers.send_command(&question, Effect::Work);
        }
    }
}

fn close_cursors_without_hold() -> String {
    format!(
        "DO $$ DECLARE open text; BEGIN FOREACH open IN ARRAY ARRAY(SELECT name FROM pg_catalog.pg_cursors \
         WHERE NOT is_holdable AND name <> '{}') LOOP EXECUTE format('CLOSE %I', open); END LOOP; END $$",
        NAME.escape_ascii()
    )
}

/// The statement that carries out the ON COMMIT clauses of these temporary tables.
fn end_temporary_tables(dropped: &[String], emptied: &[String]) -> String {
    let dropped = dropped.iter().map(|name| ("DROP TABLE %s CASCADE", name));
    let emptied = emptied.iter().map(|name| ("DELETE FROM %s", name));
    let row = |(action, name): (_, &String)| {
        format!("('{action}', {})", settings::literal(name.as_bytes()))
    };
    format!(
        "DO $$ DECLARE command text; BEGIN FOR command IN \
         SELECT format(action, c.oid::regclass) FROM pg_catalog.pg_class c \
         JOIN (VALUES {}) t (action, name) ON relname = name::name AND relnamespace = pg_my_temp_schema() \
         ORDER BY action LOOP EXECUTE command; END LOOP; END $$",
        Vec::from_iter(emptied.chain(dropped).map(row)).join(", ")
    )
}
