//! What SQL for PostgreSQL does beyond reading rows. The agent finds it, and the proxy acts on it.

use std::collections::BTreeSet;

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
    /// It creates a temporary object, whose name may be computed.
    pub creates_temporary: bool,
    /// It changes a setting for the session, under a name that is not a constant.
    pub computes_setting: bool,
    /// It reads the time at which the transaction started.
    pub reads_start_time: bool,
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
        self.creates_temporary |= other.creates_temporary;
        self.computes_setting |= other.computes_setting;
        self.reads_start_time |= other.reads_start_time;
        self.locks_rows |= other.locks_rows;
        self.writes_rows |= other.writes_rows;
        self.notifies |= other.notifies;
        self.remote = self.remote.take().or_else(|| other.remote.clone());
    }

    /// Whether it creates a temporary table whose name is known.
    #[must_use]
    pub fn creates_tables(&self) -> bool {
        !self.kept_tables.is_empty() || !self.dropped_tables.is_empty()
    }

    /// How each result row changes the number of locks that the session holds.
    #[must_use]
    pub fn advisory(&self) -> Option<Advisory> {
        match (self.takes, self.releases) {
            (Some(Advisory::LockSession), Some(Advisory::Unlock)) => None,
            (takes, releases) => takes.max(releases),
        }
    }
}

/// A change of a setting by SET, RESET or `set_config`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// The setting's name. It is `all` for RESET ALL.
    pub name: Argument,
    /// Whether the change ends with the transaction, as an SQL boolean.
    pub is_local: Argument,
    /// The setting gets the value with which the connection began.
    pub resets: bool,
}

/// An argument of a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Argument {
    /// A constant, in lower case.
    Constant(String),
    /// The parameter with this number, from 1.
    Parameter(usize),
    /// An expression whose value the proxy cannot know.
    Computed,
}

/// A call of an advisory lock function. Among several, the last variant counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Advisory {
    /// Takes a lock until the end of the transaction.
    LockTransaction,
    /// Takes a lock for the session.
    LockSession,
    /// Releases a session's lock.
    Unlock,
    /// Releases all of a session's locks.
    UnlockAll,
}
