//! What the database's functions and constraints do, which a client's statements do not show.

use std::collections::{HashMap, HashSet};

use super::{Effects, Select, Sql, sql::mentions};

/// What is known about the database.
#[derive(Debug, Default)]
pub struct Catalog {
    /// What a call does, by the function's name, including through the functions that it calls.
    /// Functions without any such effect are left out.
    pub functions: HashMap<String, Effects>,
    /// What the trigger functions do. Any write may call them.
    pub triggers: Effects,
    /// What all functions together do.
    pub all: Effects,
    /// Some constraint or trigger is DEFERRABLE. The outbox's counts only if a function uses that table.
    pub has_deferrable_constraints: bool,
    /// Some constraint is DEFERRABLE INITIALLY IMMEDIATE.
    pub has_immediate_constraints: bool,
    /// The functions that are declared VOLATILE.
    pub volatile_functions: HashSet<String>,
    /// The views that call one, at any depth.
    pub volatile_views: Vec<String>,
    /// The views and foreign tables, which have no `xmax`, and the tables whose row-level security
    /// may call a volatile function, which must not run twice.
    pub without_evidence: HashSet<String>,
    /// The quoted schema of the function `accede_await_writers`, if every role may call it.
    pub wait_schema: Option<String>,
}

impl Catalog {
    /// Whether all tables of a SELECT can give [evidence](super::evidence).
    pub(super) fn gives_evidence(&self, select: &Select) -> bool {
        let mut names = select.tables.iter().map(|(name, _)| name);
        !names.any(|name| self.without_evidence.contains(name))
    }

    /// Whether this part of a statement can run a second time without any effect.
    pub(super) fn may_repeat(&self, sql: &Sql, part: &[u8]) -> bool {
        let functions = sql.calls.iter().filter(|name| self.may_have_effects(name));
        !functions
            .chain(&self.volatile_views)
            .any(|name| mentions(part, name))
    }

    /// Whether a function may have effects even in a read-only transaction.
    fn may_have_effects(&self, name: &str) -> bool {
        let is_declared_wrongly = |effects: &Effects| {
            effects.takes.or(effects.releases).is_some()
                || effects.remote.is_some()
                || effects.notifies
        };
        self.volatile_functions.contains(name)
            || self.functions.get(name).is_some_and(is_declared_wrongly)
    }
}
