//! Commits a local transaction on the held session.
//!
//! If nothing can refuse the commit, and the proxy needs no answer from the server, the commit is
//! *postponed*: the client gets its response at once, and the statements go ahead of whatever the
//! session runs next. Should they fail after all, the global transaction rolls back.

use std::collections::BTreeSet;

use super::{
    Connection, Place, Step, Stop,
    held::{IDLE_TIMEOUT, RELEASE, TRANSACTION_TIMEOUT},
    messages::ignore_skip,
    output::{Effect, NAME, Owner},
};
use crate::{
    held::{Access, Advisory, Catalog, Host, locks, settings},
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
        if let Err(stop) = self.send_commit().await {
            self.local.savepoints.clear();
            if matches!(stop, Stop::Skip) {
                ignore_skip(self.sync().await)?;
                self.recover().await?;
            }
            return Err(stop);
        }
        self.keep_settings();
        if let (Place::Held(xid), true) = (self.servers.current, self.local.writes.has_written()) {
            state::announce_writes(&mut self.client.output, xid);
        }
        if let Some(branch) = self.servers.branch() {
            // After a lock, the next local transaction needs a new snapshot.
            branch.has_committed = self.local.effects.takes != Some(Advisory::LockSession);
            branch.has_work |= self.local.has_work;
            let written = self.local.writes.kept_targets();
            branch
                .lost_writes
                .retain(|table, _| !written.contains(table));
            if !branch.timed_tables.is_disjoint(&self.local.timed_tables) {
                self.host.warn_once(EQUAL_TIMES);
            }
            branch.timed_tables.append(&mut self.local.timed_tables);
            let is_unchanged =
                self.local.access <= Access::Read && !self.local.has_changed_settings;
            branch.server.settings = is_unchanged.then_some(self.settings.version);
        }
        self.release_turn();
        Ok(())
    }

    /// Makes permanent what a local transaction has set for the session.
    pub(super) fn keep_settings(&mut self) {
        let changes = std::mem::take(&mut self.local.session_settings);
        self.settings
            .update(changes.into_iter().flat_map(|(_, values)| values));
    }

    /// The settings that the local transaction's functions may have changed for the session. The
    /// server does not show whether a value is only for the transaction, so a setting that they may
    /// have changed in both ways is left out: losing it is safer than keeping another tenant's.
    fn settings_of_functions(&self, catalog: &Catalog) -> Vec<String> {
        let (called, triggers, all) = (&self.local.effects, &catalog.triggers, &catalog.all);
        let is_local = |name: &&String| {
            called.local_settings.contains(*name) || triggers.local_settings.contains(*name)
        };
        let of_calls = called
            .session_settings
            .iter()
            .chain(&triggers.session_settings);
        // Views, defaults and dynamic SQL call functions unseen.
        let custom = all
            .session_settings
            .difference(&all.local_settings)
            .filter(|name| name.contains('.'));
        let names = of_calls
            .filter(|name| !is_local(name))
            .chain(custom)
            .chain(&self.options.copied_settings);
        let is_wanted =
            |name: &&String| settings::is_copied(name) && !self.local.local_names.contains(*name);
        names
            .filter(is_wanted)
            .cloned()
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    async fn send_commit(&mut self) -> Step {
        let catalog = self.host.catalog();
        let only_reads = self.local.access <= Access::Read;
        let (names, temporary_tables) = match only_reads {
            true => (Vec::new(), None),
            false => (
                self.settings_of_functions(&catalog),
                self.end_temporary_tables(&catalog),
            ),
        };
        let question = self.work_question(&catalog);
        let changes_timeouts = self.may_have_changed_timeouts(&catalog);
        let Some(branch) = self.servers.branch() else {
            return self.settle().await;
        };
        let has_held_cursors = !branch.held_cursors.is_empty();
        let has_immediate = branch.has_ddl || catalog.has_immediate_constraints;
        let may_fail = self.local.has_published
            || !only_reads && (branch.has_ddl || catalog.has_deferrable_constraints);
        let needs_answer = question.is_some() || !names.is_empty();
        let needs_more = changes_timeouts || has_held_cursors || temporary_tables.is_some();
        if !(may_fail || needs_answer || needs_more) && self.batch.is_settled() {
            // The constraints are still checked, because the catalog may be outdated.
            branch.postponed = match only_reads {
                true => &[CLOSE_CURSORS, RELEASE],
                false => &[CHECK_CONSTRAINTS, DEFER_CONSTRAINTS, CLOSE_CURSORS, RELEASE],
            };
            return Ok(());
        }
        if !only_reads {
            self.send_command(CHECK_CONSTRAINTS, Effect::None);
            self.send_command(DEFER_CONSTRAINTS, Effect::None);
            if has_immediate {
                self.send_command(RESTORE_IMMEDIATE, Effect::None);
            }
        }
        if !names.is_empty() {
            self.send_command(&settings::read(&names), Effect::Settings(names));
        }
        self.close_cursors(has_held_cursors);
        if let Some(sql) = temporary_tables {
            self.send_command(&sql, Effect::None);
        }
        if let Some(sql) = question {
            self.send_command(&sql, Effect::Work);
        }
        if changes_timeouts {
            self.send_timeouts();
        }
        self.send_command(RELEASE, Effect::None);
        self.sync().await
    }

    /// Sends the commit of the session's last local transaction, if that was postponed.
    pub(super) fn send_postponed(&mut self) {
        let postponed = self.servers.branch().map(|branch| branch.postponed);
        if let Some([earlier @ .., last]) = postponed {
            for sql in earlier {
                self.send_command(sql, Effect::None);
            }
            self.send_command(last, Effect::Commits);
        }
    }

    /// The query for [`Effect::Work`], unless its answer is known.
    pub(super) fn work_question(&mut self, catalog: &Catalog) -> Option<String> {
        if self.batch.is_work_known {
            return None;
        }
        let branch = self.servers.branch().filter(|branch| !branch.has_work)?;
        if self.local.access <= Access::Read {
            return Some(
                "SELECT pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL".to_owned(),
            );
        }
        // Reading `pg_locks` copies all locks of the server. It is needed only for those that a
        // trigger or a view takes, and a transaction that has written keeps its own ones anyway.
        let has_written = self.options.has_written;
        let has_locks = || format!("EXISTS (SELECT {})", locks::of_session(self.options));
        if branch.has_ddl || catalog.all.takes == Some(Advisory::LockSession) {
            Some(format!("SELECT {has_written}, {}", has_locks()))
        } else if self.local.has_work {
            None
        } else if catalog.all.takes.is_some() {
            Some(format!(
                "SELECT {has_written}, NOT {has_written} AND {}",
                has_locks()
            ))
        } else {
            Some(format!("SELECT {has_written}"))
        }
    }

    fn may_have_changed_timeouts(&self, catalog: &Catalog) -> bool {
        let is_set_by_function = |name| {
            catalog.all.session_settings.contains(name) || catalog.all.local_settings.contains(name)
        };
        self.local.has_changed_settings
            || [IDLE_TIMEOUT, TRANSACTION_TIMEOUT]
                .into_iter()
                .any(is_set_by_function)
    }

    /// The statement that carries out the ON COMMIT clauses of temporary tables, if there are any.
    fn end_temporary_tables(&mut self, catalog: &Catalog) -> Option<String> {
        let branch = self.servers.branch()?;
        let mut created = self.local.effects.clone();
        created.add(&catalog.triggers);
        branch.emptied_tables.extend(created.emptied_tables);
        let dropped = created
            .dropped_tables
            .iter()
            .map(|name| ("DROP TABLE %s CASCADE", name));
        let emptied = branch
            .emptied_tables
            .iter()
            .map(|name| ("DELETE FROM %s", name));
        let row = |(action, name): (_, &String)| {
            format!("('{action}', {})", settings::literal(name.as_bytes()))
        };
        let rows: BTreeSet<_> = dropped.chain(emptied).map(row).collect();
        (!rows.is_empty()).then(|| {
            format!(
                "DO $$ DECLARE command text; BEGIN FOR command IN \
                 SELECT format(action, c.oid::regclass) FROM pg_catalog.pg_class c \
                 JOIN (VALUES {}) t (action, name) ON relname = name::name AND relnamespace = pg_my_temp_schema() \
                 ORDER BY action LOOP EXECUTE command; END LOOP; END $$",
                Vec::from_iter(rows).join(", ")
            )
        })
    }

    fn close_cursors(&mut self, has_held_cursors: bool) {
        if !has_held_cursors {
            return self.send_command(CLOSE_CURSORS, Effect::None);
        }
        self.send(frontend::CLOSE, &[b"P\0"], Owner::Proxy, Effect::None);
        let close = format!(
            "DO $$ DECLARE open text; BEGIN FOREACH open IN ARRAY ARRAY(SELECT name FROM pg_catalog.pg_cursors \
             WHERE NOT is_holdable AND name <> '{}') LOOP EXECUTE format('CLOSE %I', open); END LOOP; END $$",
            NAME.escape_ascii()
        );
        self.send_command(&close, Effect::None);
    }
}
