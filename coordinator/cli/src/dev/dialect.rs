//! What `accede dev` says differently to each kind of server.

mod mysql;
mod postgres;

use accede_connect::server_version::TooOld;
use uuid::Uuid;

/// A kind of database server. MariaDB counts as MySQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Postgres,
    MySql,
}

/// The names and the SQL of a kind of server. Queries answer questions with `t` or `f`.
pub(super) struct Dialect {
    pub(super) name: &'static str,
    /// Selects the server's version.
    pub(super) version: &'static str,
    pub(super) check_version: fn(&str) -> Result<(), TooOld>,
    /// The databases that clients connect to only in order to create others.
    pub(super) maintenance: &'static [&'static str],
    /// The databases to which this process tries to connect in order to create another. An empty
    /// name means no database.
    pub(super) creates_from: [&'static str; 2],
    /// What the user does if a database cannot be created.
    pub(super) allow_creating: &'static str,
    pub(super) quote: char,
    /// The time by which the relay's lease runs.
    pub(super) now: &'static str,
    /// Takes the lock of the process that serves the database. If another has it, the statement
    /// times out or selects 0. The wait lets the server notice that a killed process is gone.
    pub(super) take_over: &'static str,
    /// Selects a row if a statement waits for all sessions to leave the database, on a server where
    /// one can.
    pub(super) is_wanted_alone: Option<&'static str>,
    /// Selects the quoted name of each `accede_meta` in the database.
    pub(super) metas: &'static str,
    /// Selects the fields of [`Contents`](super::prepare::Contents).
    pub(super) contents: &'static str,
    /// Selects the fields of [`Fingerprints`](super::prepare::Fingerprints).
    pub(super) fingerprints: &'static str,
    /// Selects what tells the server's sets of Accede's tables apart, also after they were emptied.
    pub(super) place: &'static str,
    /// Selects a name for the database that its copies do not share.
    pub(super) identity: &'static str,
    /// Selects the XID of each unfinished branch of a cluster, and its name as a literal if it is
    /// prepared.
    pub(super) branches: fn(Uuid) -> String,
    /// What the user runs to give up the unfinished branches.
    pub(super) forget_branches: &'static str,
}

impl Kind {
    pub(super) fn of(url: &str) -> Self {
        if crate::proxy::is_mysql(url.trim()) {
            Self::MySql
        } else {
            Self::Postgres
        }
    }

    pub(super) fn dialect(self) -> &'static Dialect {
        match self {
            Self::Postgres => &postgres::DIALECT,
            Self::MySql => &mysql::DIALECT,
        }
    }
}

impl Dialect {
    pub(super) fn identifier(&self, name: &str) -> String {
        let quote = self.quote;
        let name = name.replace(quote, &String::from_iter([quote, quote]));
        format!("{quote}{name}{quote}")
    }
}
