//! Creates and checks the tables that Accede keeps in the application's database.
//!
//! The URL's scheme selects the database: `postgres://` (or `postgresql://`), `mysql://` (or
//! `mariadb://`) for MySQL and MariaDB, or `sqlite://`, whose file is created if it is missing.

use accede_link::session::ClusterId;
use futures_util::future::BoxFuture;

pub use crate::agent::adopt::{Adoption, StillOpen};
use crate::{
    agent::adopt,
    error::Error,
    mariadb::schema as mariadb,
    postgres::{AtPoolBuilder, schema as postgres},
    proxied::Mode,
    sqlite::schema as sqlite,
};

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

/// Lists the roles that can read or write Accede's tables, except the URL's own role, the tables'
/// owner and administrators. Changes nothing. SQLite has no roles.
///
/// # Errors
/// If the scheme is unknown, or the database is unreachable or does not show other roles'
/// privileges.
pub async fn other_roles(url: &str) -> Result<Vec<OtherRole>, Error> {
    match kind(url)? {
        Kind::Postgres => postgres::other_roles(url).await,
        Kind::MariaDb => mariadb::other_roles(url).await,
        Kind::Sqlite => Ok(Vec::new()),
    }
}

/// Creates any missing tables. Idempotent.
///
/// On PostgreSQL, it also restores what the tables have lost in a schema dump, such as time zones,
/// identities, defaults and checks.
///
/// # Errors
/// If the scheme is unknown, or the database is unreachable or returns an error.
pub async fn create(url: &str) -> Result<(), Error> {
    create_boxed(kind(url)?, url).await
}

/// Without the box, each crate that creates the tables would compile all three databases' code.
fn create_boxed(kind: Kind, url: &str) -> BoxFuture<'_, Result<(), Error>> {
    match kind {
        Kind::Postgres => Box::pin(postgres::create(url)),
        Kind::MariaDb => Box::pin(mariadb::create(url)),
        Kind::Sqlite => Box::pin(sqlite::create(url)),
    }
}

/// Checks that the tables exist and match what this version requires.
///
/// # Errors
/// [`Error::Schema`] names what is missing or different.
pub async fn check(url: &str) -> Result<(), Error> {
    match kind(url)? {
        Kind::Postgres => postgres::check(url).await,
        Kind::MariaDb => mariadb::check(url).await,
        Kind::Sqlite => sqlite::check(url).await,
    }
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

/// Reports which statements AT accepts on each of the application's tables, for a pool with this
/// URL and default settings. Runs none of the statements.
///
/// Rows that a trigger writes are judged under their own table.
///
/// # Errors
/// If the scheme is unknown, or the database is unreachable or returns an error.
pub async fn tables(url: &str) -> Result<Vec<TableSupport>, Error> {
    match kind(url)? {
        Kind::Postgres => postgres::tables(url).await,
        Kind::MariaDb => mariadb::tables(url).await,
        Kind::Sqlite => sqlite::tables(url).await,
    }
}

/// Moves a database from its current cluster to `cluster`. Agents follow automatically.
///
/// The current cluster's coordinator must be permanently gone: two coordinators that serve one
/// database cause partial commits.
///
/// # Errors
/// If the scheme is unknown, or the database is unreachable, returns an error, or lacks Accede's
/// tables.
pub async fn adopt(url: &str, cluster: ClusterId) -> Result<Adoption, Error> {
    adopt::adopt(url, cluster).await
}

/// Returns the migrations that [`create`] runs, which are identical to the shipped files.
///
/// # Errors
/// If the scheme is unknown.
pub fn print(url: &str) -> Result<&'static str, Error> {
    Ok(match kind(url)? {
        Kind::Postgres => postgres::print(),
        Kind::MariaDb => mariadb::print(),
        Kind::Sqlite => sqlite::print(),
    })
}

/// The application's tables after [`capture`].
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

/// Installs the capture on all tables of a PostgreSQL database, so that AT can undo what triggers,
/// functions and views write. Idempotent; repeat it after a migration that adds tables.
///
/// The tables in `keep`, and those named in earlier calls, are left out: their rows are neither
/// locked nor undone. Each table is locked briefly and on its own, with a timeout and retries.
///
/// # Errors
/// If the URL is not PostgreSQL's, a table cannot be kept or stays locked, or the database is
/// unreachable or returns an error.
pub async fn capture(url: &str, keep: &[String]) -> Result<Captured, Error> {
    only_postgres(url)?;
    postgres::capture(url, keep).await
}

/// The state of the capture in a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct CaptureStatus {
    /// Why [`capture`] must run again, if the installed capture is outdated or incomplete.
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

/// Examines what [`capture`] has installed. Changes nothing. Databases without the capture have
/// nothing to report.
///
/// # Errors
/// If the scheme is unknown, or the database is unreachable or returns an error.
pub async fn capture_status(url: &str) -> Result<CaptureStatus, Error> {
    match kind(url)? {
        Kind::Postgres => postgres::capture_status(url).await,
        Kind::MariaDb | Kind::Sqlite => Ok(CaptureStatus::default()),
    }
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

/// Internal to `accede schema check --proxy`: reports which statements a proxy with this pool would
/// accept. Changes nothing.
///
/// # Errors
/// If Accede's tables are not in order, or the database is unreachable or returns an error.
#[doc(hidden)]
pub async fn check_proxy(pool: AtPoolBuilder, mode: Mode) -> Result<ProxySupport, Error> {
    postgres::check_proxy(&adopt::build(pool)?, mode).await
}

/// Like [`check_proxy`], for MySQL and MariaDB, but without checking Accede's tables.
///
/// # Errors
/// If the database is unreachable or returns an error.
#[doc(hidden)]
pub async fn check_mariadb_proxy(
    pool: crate::mariadb::AtPoolBuilder,
) -> Result<ProxySupport, Error> {
    Ok(ProxySupport {
        tables: mariadb::tables_of(&adopt::build(pool)?).await?,
        ..ProxySupport::default()
    })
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

/// Internal to `accede schema check --proxy --mode held`: reports what would fail or differ in the
/// held sessions of this proxy, the most severe first. Changes nothing.
///
/// # Errors
/// If Accede's tables are not in order, or the database is unreachable or returns an error.
#[doc(hidden)]
pub async fn check_held(url: &str, proxy: &HeldProxy) -> Result<Vec<Finding>, Error> {
    postgres::check_held(url, proxy).await
}

/// Returns what [`capture`] does as SQL, for use in a migration.
///
/// # Errors
/// If the URL is not PostgreSQL's.
pub fn print_capture(url: &str, keep: &[String]) -> Result<String, Error> {
    only_postgres(url)?;
    Ok(postgres::print_capture(keep))
}

/// Removes everything that [`capture`] created. Returns the tables that had it.
///
/// # Errors
/// If the URL is not PostgreSQL's, a table stays locked, or the database is unreachable or returns
/// an error.
pub async fn remove_capture(url: &str) -> Result<Vec<String>, Error> {
    only_postgres(url)?;
    postgres::remove_capture(url).await
}

fn only_postgres(url: &str) -> Result<(), Error> {
    let why = match kind(url)? {
        Kind::Postgres => return Ok(()),
        Kind::MariaDb => "MySQL and MariaDB record cascades without it, and need XA for triggers",
        Kind::Sqlite => "SQLite records triggers and cascades without any setup",
    };
    let message = format!("the capture is only for PostgreSQL; {why}");
    Err(Error::Configuration(message))
}
