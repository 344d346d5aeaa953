//! What `accede schema` reports, and the kind of database that a URL names.

use crate::error::Error;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Postgres,
    MariaDb,
    Sqlite,
}

pub(crate) fn kind(url: &str) -> Result<Kind, Error> {
    let url = url.trim();
    let scheme = url.split_once("://").map_or(url, |(scheme, _)| scheme);
    match scheme {
        "postgres" | "postgresql" => Ok(Kind::Postgres),
        "mysql" | "mariadb" => Ok(Kind::MariaDb),
        "sqlite" => Ok(Kind::Sqlite),
        _ => Err(Error::Configuration(format!(
            "unsupported database scheme in {:?}; use \
             postgres://user:password@host:port/database, mysql://… or \
             sqlite:///path/to/file.db",
            accede_proto::secret::redact(url)
        ))),
    }
}

/// A role that can read or write Accede's tables.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct OtherRole {
    /// The role's name. `PUBLIC` means every role.
    pub role: String,
    /// Whether the role can read any of Accede's tables, which hold images of the application's
    /// rows.
    pub reads: bool,
    /// Whether the role can write any of Accede's tables, and so send messages or change what a
    /// rollback restores.
    pub writes: bool,
    /// Other roles that inherit this role's privileges.
    pub members: Vec<String>,
    /// Statements that revoke the privileges, to be run by the tables' owner or an administrator.
    pub statements: Vec<String>,
}

/// The privileges through which a role gets more from Accede's tables than it has on the service's.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct ExcessPrivileges {
    /// The role's name. `PUBLIC` means every role.
    pub role: String,
    /// The statements that take them away.
    pub statements: Vec<String>,
    /// Whether those concern only Accede's tables, so that [`create`](crate::schema::create) runs them.
    pub is_revocable: bool,
    /// The statement that gives them back by name, if the role may be an agent's.
    pub grant_for_agent: Option<String>,
}

/// Which statements an AT branch can run on a table. A field is `None` if the statement is
/// accepted.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct TableSupport {
    /// The table's name, on PostgreSQL with its schema.
    pub table: String,
    /// Why an INSERT is refused.
    pub insert: Option<Refusal>,
    /// Why an UPDATE of the columns outside the primary key is refused.
    pub update: Option<Refusal>,
    /// Why a DELETE is refused.
    pub delete: Option<Refusal>,
}

/// Why AT refuses a statement.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Refusal {
    /// What cannot be undone.
    pub reason: String,
    /// How to change the table or the statement so that AT accepts it.
    pub advice: String,
}

/// The application's tables after [`capture`](crate::schema::capture).
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Captured {
    /// The tables on which this call installed or repaired the capture.
    pub added: Vec<String>,
    /// All tables that have the capture.
    pub captured: Vec<String>,
    /// The tables that are excluded from the capture, so that their changes survive a rollback.
    pub kept: Vec<String>,
    /// The tables that lack the capture because the URL's role does not own them.
    pub not_owned: Vec<String>,
}

/// The state of the capture in a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct CaptureStatus {
    /// Why [`capture`](crate::schema::capture) must run again, if the installed capture is outdated or incomplete.
    pub problem: Option<String>,
    /// The foreign keys between a table whose changes survive a rollback and one whose changes are
    /// undone.
    pub kept_keys: Vec<KeptKey>,
}

/// A foreign key between a kept table, whose changes survive a rollback, and a table whose changes
/// are undone. A rollback restores only one side.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct KeptKey {
    /// The constraint's name.
    pub key: String,
    /// The referencing table, with its schema.
    pub child: String,
    /// The referenced table, with its schema.
    pub parent: String,
    /// Whether the referencing table is the one whose changes survive a rollback.
    pub child_is_kept: bool,
    /// Which branches are refused because of this foreign key.
    pub consequence: String,
    /// For INSERT, UPDATE and DELETE: whether every such statement on the referenced table can be
    /// expected to reach the referencing table, whose changes survive a rollback.
    #[serde(skip)]
    pub(crate) reaches_kept: [bool; 3],
}

/// Which statements `accede proxy` would accept on a database's tables.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct ProxySupport {
    /// What is wrong with the database as a whole.
    pub problem: Option<String>,
    /// The statements accepted on each table whose changes are undone. Empty in XA mode, which
    /// accepts all tables.
    pub tables: Vec<TableSupport>,
    /// The tables that are excluded from the capture, so that their changes survive a rollback.
    pub kept: Vec<String>,
    /// The foreign keys between a table in `kept` and a table whose changes are undone.
    pub kept_keys: Vec<KeptKey>,
}

/// The flags of `accede proxy --mode held` that decide what it needs from a database.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct HeldProxy {
    /// Its sessions commit without being prepared.
    pub commits_last: bool,
    /// How many sessions it holds at most.
    pub max_sessions: u32,
    /// It was given the names of settings that functions compute.
    pub copies_settings: bool,
    /// The tables and names of triggers and rules that no global transaction fires.
    pub allowed_triggers: Vec<(String, String)>,
}

/// How much a [`Finding`] matters.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// It fails the check.
    Problem,
    /// It is a problem if a global transaction reaches it.
    Warning,
    /// It works, but differently.
    Note,
}

/// Something about a database that matters to held sessions.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// How much it matters.
    pub severity: Severity,
    /// A stable name for its kind.
    pub code: &'static str,
    /// What happens.
    pub reason: String,
    /// What to do.
    pub advice: String,
    /// The triggers, functions or tables that it is about.
    pub objects: Vec<String>,
}
