//! Creates and checks the tables that Accede keeps beside the data.
//!
//! The URL's scheme picks the database: `postgres://` (or `postgresql://`), `mysql://` (or
//! `mariadb://`) for MariaDB, or `sqlite://`, whose file is created if it is missing.

use accede_link::session::ClusterId;

pub use crate::agent::adopt::{Adoption, StillOpen};
use crate::{
    agent::adopt,
    error::Error,
    store::{mariadb::schema as mariadb, postgres::schema as postgres, sqlite::schema as sqlite},
};

pub(crate) enum Kind {
    Postgres,
    MariaDb,
    Sqlite,
}

pub(crate) fn kind(url: &str) -> Result<Kind, Error> {
    let scheme = url.split_once("://").map_or(url, |(scheme, _)| scheme);
    match scheme {
        "postgres" | "postgresql" => Ok(Kind::Postgres),
        "mysql" | "mariadb" => Ok(Kind::MariaDb),
        "sqlite" => Ok(Kind::Sqlite),
        _ => Err(Error::Configuration(format!(
            "there is no support for databases of the scheme {scheme:?}; use \
             postgres://user:password@host:port/database, mysql://… or sqlite:///path/to/file.db"
        ))),
    }
}

/// A role that can read or write Accede's tables.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct OtherRole {
    /// Its name; `PUBLIC` is every role.
    pub role: String,
    /// Whether it can read some of them, which hold images of the application's rows.
    pub reads: bool,
    /// Whether it can write some of them, and so send messages or change what a rollback restores.
    pub writes: bool,
    /// Further roles that have its privileges.
    pub members: Vec<String>,
    /// What takes the privileges away, to be run by the tables' owner or an administrator.
    pub statements: Vec<String>,
}

/// The roles that can read or write the tables, except the URL's own, the tables' owner and
/// administrators. Changes nothing. A file of SQLite has no roles.
///
/// # Errors
/// When the scheme is unknown, the database cannot be reached, or does not show the privileges of others.
pub async fn other_roles(url: &str) -> Result<Vec<OtherRole>, Error> {
    match kind(url)? {
        Kind::Postgres => postgres::other_roles(url).await,
        Kind::MariaDb => mariadb::other_roles(url).await,
        Kind::Sqlite => Ok(Vec::new()),
    }
}

/// Creates the tables where they are missing. Safe to repeat.
///
/// # Errors
/// When the scheme is unknown, the database cannot be reached or refuses.
pub async fn create(url: &str) -> Result<(), Error> {
    match kind(url)? {
        Kind::Postgres => postgres::create(url).await,
        Kind::MariaDb => mariadb::create(url).await,
        Kind::Sqlite => sqlite::create(url).await,
    }
}

/// Checks that the tables are there and as this version needs them.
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

/// Ties a database to a cluster in place of the one that it belongs to, whose coordinator must be
/// gone for good: two that serve one database tear its transactions. Agents follow by themselves.
///
/// # Errors
/// When the scheme is unknown, the database cannot be reached, refuses, or is not prepared.
pub async fn adopt(url: &str, cluster: ClusterId) -> Result<Adoption, Error> {
    adopt::adopt(url, cluster).await
}

/// The SQL that [`create`] runs, the same as the shipped migration file.
///
/// # Errors
/// When the scheme is unknown.
pub fn print(url: &str) -> Result<&'static str, Error> {
    Ok(match kind(url)? {
        Kind::Postgres => postgres::print(),
        Kind::MariaDb => mariadb::print(),
        Kind::Sqlite => sqlite::print(),
    })
}
