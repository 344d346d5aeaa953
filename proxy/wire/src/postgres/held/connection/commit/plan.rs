//! Decides what the commit of a local transaction sends to the held session.

use std::collections::BTreeSet;

use super::{CHECK_CONSTRAINTS, CLOSE_CURSORS, DEFER_CONSTRAINTS};
use crate::postgres::held::{
    Access, Advisory, Branch, Catalog, Options,
    connection::{
        held::{IDLE_TIMEOUT, RELEASE, TRANSACTION_TIMEOUT},
        local::Local,
    },
    locks, settings,
};

pub(super) const AFTER_READS: &[&str] = &[CLOSE_CURSORS, RELEASE];
/// The constraints are still checked, because the catalog may be outdated.
pub(super) const AFTER_WRITES: &[&str] =
    &[CHECK_CONSTRAINTS, DEFER_CONSTRAINTS, CLOSE_CURSORS, RELEASE];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// Nothing can refuse the commit, and the proxy needs no answer. The client gets its response at
    /// once, and these statements go ahead of whatever the session runs next. Should they fail
    /// after all, the global transaction rolls back.
    Postpone(&'static [&'static str]),
    /// The client waits until the server has run these.
    Run(Vec<Command>),
}

/// The parts of a commit, in the order in which they run.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    /// Runs the deferred constraints and triggers, and then defers all of them.
    CheckConstraints,
    /// Makes those constraints immediate again that begin so.
    RestoreImmediate,
    /// Reads the settings that functions may have changed for the session.
    ReadSettings(Vec<String>),
    CloseCursors,
    CloseCursorsWithoutHold,
    EndTemporaryTables {
        dropped: Vec<String>,
        emptied: Vec<String>,
    },
    AskForWork(Question),
    /// Sets the timeouts that end the session at its deadline, which the client may have changed.
    RestoreTimeouts,
    Release,
}

/// How the proxy finds out whether the branch has anything to commit, or locks to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Question {
    /// Whether the transaction has an id. A read gives it one only through a view that writes.
    TransactionId,
    /// Whether it has written or locked rows.
    Writes,
    /// Also whether it has advisory locks, unless it has written and so keeps them anyway.
    WritesOrElseLocks,
    /// Also whether it has advisory locks, which may be those of the session.
    WritesAndLocks,
}

impl Question {
    pub(super) fn sql(self, options: &Options) -> String {
        let has_written = options.has_written;
        let has_locks = || format!("EXISTS (SELECT {})", locks::of_session(options));
        match self {
            Self::TransactionId => {
                "SELECT pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL".to_owned()
            }
            Self::Writes => format!("SELECT {has_written}"),
            Self::WritesOrElseLocks => {
                format!(
                    "SELECT {has_written}, NOT {has_written} AND {}",
                    has_locks()
                )
            }
            Self::WritesAndLocks => format!("SELECT {has_written}, {}", has_locks()),
        }
    }
}

/// Everything that the plan depends on.
pub(super) struct Commit<'a, L> {
    pub(super) local: &'a Local,
    pub(super) branch: &'a Branch<L>,
    pub(super) catalog: &'a Catalog,
    pub(super) options: &'a Options,
    /// The server has answered all earlier statements, and none has failed.
    pub(super) is_settled: bool,
    /// The server has just answered a [`Question`].
    pub(super) is_work_known: bool,
}

impl<L> Commit<'_, L> {
    pub(super) fn plan(&self) -> Plan {
        let commands = self.commands();
        let is_routine = |command: &Command| match command {
            Command::CheckConstraints | Command::RestoreImmediate => !self.may_fail_constraints(),
            Command::CloseCursors | Command::Release => true,
            _ => false,
        };
        // The outbox has a deferred trigger.
        if !self.is_settled || self.local.has_published || !commands.iter().all(is_routine) {
            Plan::Run(commands)
        } else if self.may_have_written() {
            Plan::Postpone(AFTER_WRITES)
        } else {
            Plan::Postpone(AFTER_READS)
        }
    }

    fn commands(&self) -> Vec<Command> {
        let mut commands = Vec::new();
        if self.may_have_written() {
            commands.push(Command::CheckConstraints);
            if self.branch.has_ddl || self.catalog.has_immediate_constraints {
                commands.push(Command::RestoreImmediate);
            }
            commands.extend(self.read_settings());
        }
        if self.branch.held_cursors.is_empty() {
            commands.push(Command::CloseCursors);
        } else {
            commands.push(Command::CloseCursorsWithoutHold);
        }
        if self.may_have_written() {
            commands.extend(self.end_temporary_tables());
        }
        commands.extend(self.question().map(Command::AskForWork));
        if self.may_have_changed_timeouts() {
            commands.push(Command::RestoreTimeouts);
        }
        commands.push(Command::Release);
        commands
    }

    fn may_have_written(&self) -> bool {
        self.local.access > Access::Read
    }

    fn may_fail_constraints(&self) -> bool {
        self.branch.has_ddl || self.catalog.has_deferrable_constraints
    }

    /// The server does not show whether a value is only for the transaction, so a setting that
    /// functions may have changed in both ways is left out: losing it is safer than keeping another
    /// tenant's.
    fn read_settings(&self) -> Option<Command> {
        let called = &self.local.effects;
        let Catalog { triggers, all, .. } = self.catalog;
        let is_local = |name: &&String| {
            called.local_settings.contains(*name) || triggers.local_settings.contains(*name)
        };
        let of_calls = called.session_settings.union(&triggers.session_settings);
        // Views, defaults and dynamic SQL call functions unseen.
        let custom = all
            .session_settings
            .difference(&all.local_settings)
            .filter(|name| name.contains('.'));
        let names: BTreeSet<_> = of_calls
            .filter(|name| !is_local(name))
            .chain(custom)
            .chain(&self.options.copied_settings)
            .filter(|name| settings::is_copied(name))
            .filter(|name| !self.local.settings.local_names.contains(*name))
            .cloned()
            .collect();
        (!names.is_empty()).then(|| Command::ReadSettings(Vec::from_iter(names)))
    }

    fn end_temporary_tables(&self) -> Option<Command> {
        let of_triggers = &self.catalog.triggers.dropped_tables;
        let dropped = self.local.effects.dropped_tables.union(of_triggers);
        let dropped = Vec::from_iter(dropped.cloned());
        let emptied = Vec::from_iter(self.branch.emptied_tables.iter().cloned());
        let has_any = !dropped.is_empty() || !emptied.is_empty();
        has_any.then_some(Command::EndTemporaryTables { dropped, emptied })
    }

    /// Reading `pg_locks` copies all locks of the server, so that is done only for those that a
    /// trigger or a view may have taken.
    fn question(&self) -> Option<Question> {
        let functions_take = self.catalog.all.takes;
        if self.is_work_known || self.branch.has_work {
            None
        } else if !self.may_have_written() {
            Some(Question::TransactionId)
        } else if self.branch.has_ddl || functions_take == Some(Advisory::LockSession) {
            Some(Question::WritesAndLocks)
        } else if self.local.has_work {
            None
        } else if functions_take.is_some() {
            Some(Question::WritesOrElseLocks)
        } else {
            Some(Question::Writes)
        }
    }

    fn may_have_changed_timeouts(&self) -> bool {
        let all = &self.catalog.all;
        let is_set_by_function =
            |name| all.session_settings.contains(name) || all.local_settings.contains(name);
        self.local.settings.is_changed
            || is_set_by_function(IDLE_TIMEOUT)
            || is_set_by_function(TRANSACTION_TIMEOUT)
    }
}
