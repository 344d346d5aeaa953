//! Creates and checks the tables that Accede keeps in the application's database.
//!
//! The URL's scheme selects the database: `postgres://` (or `postgresql://`), `mysql://` (or
//! `mariadb://`) for MySQL and MariaDB, or `sqlite://`, whose file is created if it is missing.

use accede_link::session::ClusterId;
use futures_util::future::BoxFuture;

use crate::engine::schema::{Kind, kind};
use crate::{
    agent::adopt,
    error::Error,
    mariadb::schema as mariadb,
    postgres::{AtPoolBuilder, schema as postgres},
    proxied::Mode,
    sqlite::schema as sqlite,
};
pub use crate::{
    agent::adopt::{Adoption, StillOpen},
    engine::schema::{
        CaptureStatus, Captured, ExcessPrivileges, Finding, HeldProxy, KeptKey, OtherRole,
        ProxySupport, Refusal, Severity, TableSupport,
    },
};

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

/// Lists the roles that get more through Accede's tables than they have on the service's, except the URL's own.
/// Changes nothing. Only PostgreSQL grants privileges on a new table that its other tables may not have.
///
/// # Errors
/// If the scheme is unknown, or the database is unreachable or returns an error.
pub async fn excess_privileges(url: &str) -> Result<Vec<ExcessPrivileges>, Error> {
    match kind(url)? {
        Kind::Postgres => postgres::excess_privileges(url).await,
        Kind::MariaDb | Kind::Sqlite => Ok(Vec::new()),
    }
}

/// Creates any missing tables. Idempotent.
///
/// On PostgreSQL, it also restores what the tables have lost in a schema dump, such as time zones,
/// identities, defaults and checks, and revokes [excess privileges](excess_privileges).
///
/// # Errors
/// If the scheme is unknown, or the database is unreachable or returns an error.
pub async fn create(url: &str) -> Result<(), Error> {
    for ExcessPrivileges {
        role,
        grant_for_agent,
        ..
    } in create_and_list_revoked(url).await?
    {
        tracing::warn!(
            role,
            grant_for_agent,
            "revoked the privileges through which a role got more from Accede's tables than from the service's"
        );
    }
    Ok(())
}

/// Like [`create`], for `accede schema create`. Without the box, each crate that creates the tables would
/// compile all three databases' code.
#[doc(hidden)]
pub fn create_and_list_revoked(url: &str) -> BoxFuture<'_, Result<Vec<ExcessPrivileges>, Error>> {
    Box::pin(async move {
        match kind(url)? {
            Kind::Postgres => return postgres::create(url).await,
            Kind::MariaDb => mariadb::create(url).await?,
            Kind::Sqlite => sqlite::create(url).await?,
        }
        Ok(Vec::new())
    })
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
    // Check Accede's tables first, because that gives the clearest error for an unusable database.
    check(url).await?;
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
