//! What the database's functions and constraints do, which a client's statements do not show.

use std::collections::{BTreeSet, HashMap};

use super::Advisory;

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
    /// Some constraint is DEFERRABLE INITIALLY IMMEDIATE.
    pub has_immediate_constraints: bool,
}

/// What a statement or a function may do beyond reading rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The settings that a function changes for the session.
    pub session_settings: BTreeSet<String>,
    /// The settings that a function changes, or may change, only for the transaction.
    pub local_settings: BTreeSet<String>,
    /// The temporary tables that it creates, and that outlive a commit.
    pub kept_tables: BTreeSet<String>,
    /// The temporary tables that it creates with ON COMMIT DROP.
    pub dropped_tables: BTreeSet<String>,
    /// The temporary tables that it creates with ON COMMIT DELETE ROWS.
    pub emptied_tables: BTreeSet<String>,
    /// How it takes an advisory lock.
    pub takes: Option<Advisory>,
    /// How it releases advisory locks.
    pub releases: Option<Advisory>,
    /// It has FOR UPDATE or a weaker locking clause.
    pub locks_rows: bool,
    /// A function has an INSERT, UPDATE or DELETE.
    pub writes_rows: bool,
    /// It has NOTIFY or `pg_notify`.
    pub notifies: bool,
    /// A function with which it runs SQL in another database.
    pub remote: Option<String>,
}

impl Effects {
    /// Adds the effects of something that is called.
    pub fn add(&mut self, other: &Self) {
        for (own, other) in [
            (&mut self.session_settings, &other.session_settings),
            (&mut self.local_settings, &other.local_settings),
            (&mut self.kept_tables, &other.kept_tables),
            (&mut self.dropped_tables, &other.dropped_tables),
            (&mut self.emptied_tables, &other.emptied_tables),
        ] {
            own.extend(other.iter().cloned());
        }
        self.takes = self.takes.max(other.takes);
        self.releases = self.releases.max(other.releases);
        self.locks_rows |= other.locks_rows;
        self.writes_rows |= other.writes_rows;
        self.notifies |= other.notifies;
        self.remote = self.remote.take().or_else(|| other.remote.clone());
    }

    pub(super) fn creates_tables(&self) -> bool {
        !self.kept_tables.is_empty() || !self.dropped_tables.is_empty()
    }

    /// How each result row changes the number of locks that the session holds.
    pub(super) fn advisory(&self) -> Option<Advisory> {
        match (self.takes, self.releases) {
            (Some(Advisory::LockSession), Some(Advisory::Unlock)) => None,
            (takes, releases) => takes.max(releases),
        }
    }
}
