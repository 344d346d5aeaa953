use std::time::Duration;

use super::plan::{AFTER_READS, AFTER_WRITES, Command::*, Commit, Plan, Question::*};
use crate::postgres::held::{
    Access, Advisory, Branch, Catalog, Isolation, Options, Server, connection::local::Local,
};

/// What a plan depends on. A case starts from a local transaction that has changed a row.
struct State {
    local: Local,
    branch: Branch<()>,
    catalog: Catalog,
    options: Options,
    is_settled: bool,
    is_work_known: bool,
}

fn plan(change: fn(&mut State)) -> Plan {
    #[allow(clippy::disallowed_methods, reason = "an Instant has no other source")]
    let deadline = std::time::Instant::now();
    let mut state = State {
        local: Local {
            access: Access::Write,
            has_work: true,
            ..Local::default()
        },
        branch: Branch::new(Server::new(()), deadline),
        catalog: Catalog::default(),
        options: Options {
            commits_last: false,
            isolation: Isolation::ReadCommitted,
            reads_wait: true,
            lock_wait: Duration::ZERO,
            copied_settings: Vec::new(),
            has_written: "",
            mark: "",
            is_mark: "",
            wait_block: "",
        },
        is_settled: true,
        is_work_known: false,
    };
    change(&mut state);
    let commit = Commit {
        local: &state.local,
        branch: &state.branch,
        catalog: &state.catalog,
        options: &state.options,
        is_settled: state.is_settled,
        is_work_known: state.is_work_known,
    };
    commit.plan()
}

fn only_read(state: &mut State) {
    state.local.access = Access::Read;
    state.local.has_work = false;
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

type Case = (&'static str, fn(&mut State), Plan);

fn check<const N: usize>(cases: [Case; N]) {
    for (case, change, expected) in cases {
        assert_eq!(plan(change), expected, "{case}");
    }
}

#[test]
fn commit_is_postponed_only_if_it_cannot_fail_and_needs_no_answer() {
    let routine = || Plan::Run(vec![CheckConstraints, CloseCursors, Release]);
    check([
        ("a write", |_| {}, Plan::Postpone(AFTER_WRITES)),
        (
            "an unanswered statement",
            |s| s.is_settled = false,
            routine(),
        ),
        ("a message", |s| s.local.has_published = true, routine()),
        (
            "a deferred constraint",
            |s| s.catalog.has_deferrable_constraints = true,
            routine(),
        ),
        (
            "a constraint that begins as immediate",
            |s| {
                s.catalog.has_deferrable_constraints = true;
                s.catalog.has_immediate_constraints = true;
            },
            Plan::Run(vec![
                CheckConstraints,
                RestoreImmediate,
                CloseCursors,
                Release,
            ]),
        ),
        (
            "DDL, which may have added either",
            |s| {
                s.branch.has_work = true;
                s.branch.has_ddl = true;
            },
            Plan::Run(vec![
                CheckConstraints,
                RestoreImmediate,
                CloseCursors,
                Release,
            ]),
        ),
        (
            "a read, which no constraint can refuse",
            |s| {
                only_read(s);
                s.branch.has_work = true;
                s.catalog.has_deferrable_constraints = true;
            },
            Plan::Postpone(AFTER_READS),
        ),
    ]);
}

#[test]
fn server_is_asked_for_work_only_if_the_proxy_cannot_know() {
    let asks = |question| {
        Plan::Run(vec![
            CheckConstraints,
            CloseCursors,
            AskForWork(question),
            Release,
        ])
    };
    check([
        (
            "a read",
            only_read,
            Plan::Run(vec![CloseCursors, AskForWork(TransactionId), Release]),
        ),
        (
            "a read that has brought the answer",
            |s| {
                only_read(s);
                s.is_work_known = true;
            },
            Plan::Postpone(AFTER_READS),
        ),
        (
            "a write of no row",
            |s| s.local.has_work = false,
            asks(Writes),
        ),
        (
            "the same, and a function locks for its transaction",
            |s| {
                s.local.has_work = false;
                s.catalog.all.takes = Some(Advisory::LockTransaction);
            },
            asks(WritesOrElseLocks),
        ),
        (
            "a write, which keeps such locks anyway",
            |s| s.catalog.all.takes = Some(Advisory::LockTransaction),
            Plan::Postpone(AFTER_WRITES),
        ),
        (
            "a write, and a function locks for its session",
            |s| s.catalog.all.takes = Some(Advisory::LockSession),
            asks(WritesAndLocks),
        ),
    ]);
}

#[test]
fn commit_ends_what_a_real_one_would_end() {
    check([
        (
            "a cursor WITH HOLD",
            |s| s.branch.held_cursors.extend([("export".into(), 1)]),
            Plan::Run(vec![CheckConstraints, CloseCursorsWithoutHold, Release]),
        ),
        (
            "temporary tables",
            |s| {
                s.local.effects.dropped_tables.insert("own".into());
                s.catalog.triggers.dropped_tables.insert("trigger".into());
                s.branch.emptied_tables.insert("earlier".into());
            },
            Plan::Run(vec![
                CheckConstraints,
                CloseCursors,
                EndTemporaryTables {
                    dropped: names(&["own", "trigger"]),
                    emptied: names(&["earlier"]),
                },
                Release,
            ]),
        ),
        (
            "a SET",
            |s| s.local.settings.is_changed = true,
            Plan::Run(vec![
                CheckConstraints,
                CloseCursors,
                RestoreTimeouts,
                Release,
            ]),
        ),
    ]);
}

#[test]
fn settings_of_functions_are_kept_unless_they_may_be_local() {
    let reads = |read| {
        Plan::Run(vec![
            CheckConstraints,
            ReadSettings(names(read)),
            CloseCursors,
            Release,
        ])
    };
    check([
        (
            "set by a call, a trigger or the operator's list",
            |s| {
                s.local.effects.session_settings.insert("work_mem".into());
                s.catalog.triggers.session_settings.insert("a.b".into());
                s.options.copied_settings.push("c.d".into());
            },
            reads(&["a.b", "c.d", "work_mem"]),
        ),
        (
            "set by a function that may have been called unseen",
            |s| {
                s.catalog
                    .all
                    .session_settings
                    .extend(names(&["a.b", "work_mem"]))
            },
            reads(&["a.b"]),
        ),
        (
            "also set for the transaction by a function",
            |s| {
                s.local.effects.session_settings.insert("a.b".into());
                s.catalog.triggers.local_settings.insert("a.b".into());
            },
            Plan::Postpone(AFTER_WRITES),
        ),
        (
            "also set for the transaction by the client",
            |s| {
                s.options.copied_settings.push("a.b".into());
                s.local.settings.local_names.insert("a.b".into());
            },
            Plan::Postpone(AFTER_WRITES),
        ),
    ]);
}
