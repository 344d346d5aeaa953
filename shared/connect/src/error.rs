//! Puts the failures of connections into words.

use std::fmt;

use sqlx::{
    mysql::MySqlDatabaseError,
    postgres::{PgDatabaseError, PgSeverity},
};

/// What the live check has found wrong with a database.
#[derive(Debug)]
pub enum Problem {
    /// A new connection, its login or its first query has failed.
    Failed(sqlx::Error),
    /// A new connection has timed out.
    Silent,
    /// The server is a replica, or has been fenced.
    ReadOnly,
    /// New connections lead to another server or find other tables of Accede, and the former
    /// connection still takes writes.
    TwoServers,
}

impl Problem {
    /// Whether the server or the user has reached a limit of connections.
    pub(crate) fn is_full(&self) -> bool {
        let Self::Failed(sqlx::Error::Database(error)) = self else {
            return false;
        };
        match error.try_downcast_ref::<MySqlDatabaseError>() {
            Some(error) => matches!(error.number(), 1040 | 1203 | 1226),
            None => error.code().as_deref() == Some("53300"),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(error) => write!(f, "cannot connect to the database: {}", explain(error)),
            Self::Silent => f.write_str("the database does not respond"),
            Self::ReadOnly => f.write_str(
                "the database is read-only; unless a failover is in progress, point the URL at the \
                 primary, and check default_transaction_read_only or read_only",
            ),
            Self::TwoServers => f.write_str(
                "the database's address now leads to another server, while the former one still \
                 takes writes. On PostgreSQL, the cause can also be a search_path that now finds \
                 another table accede_meta, or none; if so, restore the role's search_path. \
                 Otherwise point the address back, or make the former server read-only. If it is \
                 permanently gone, run the command that `accede status` gives, or restart this process",
            ),
        }
    }
}

/// Whether the server has rejected the credentials, or has closed the database to this user.
#[must_use]
pub fn is_refused_login(error: &sqlx::Error) -> bool {
    let sqlx::Error::Database(error) = error else {
        return false;
    };
    if let Some(error) = error.try_downcast_ref::<PgDatabaseError>() {
        // The role or its password is rejected, it lacks CONNECT, or the database allows no
        // connections. A statement can fail with the same codes, but that is not fatal.
        return error.severity() == PgSeverity::Fatal
            && matches!(error.code(), "28000" | "28P01" | "42501" | "55000");
    }
    // With 1044, the user has no access to the database.
    let error = error.try_downcast_ref::<MySqlDatabaseError>();
    error.is_some_and(|error| error.number() == 1044 || is_mysql_login_error(error.number()))
}

/// Whether MySQL or MariaDB reports a failed login with this error number.
#[must_use]
pub const fn is_mysql_login_error(number: u16) -> bool {
    matches!(
        number,
        // The user, the password or the host is wrong.
        1045 | 1130 | 1698
        // The user's plugin is not loaded. MySQL 8.4 also says that of some unknown users.
        | 1524
        // The password has expired.
        | 1820 | 1862
        // The account is locked, by an operator or after too many failed logins.
        | 3118 | 3955 | 4150 | 4151
    )
}

/// The remedies for the certificate errors that rustls only names.
const REMEDIES: [(&str, &str); 6] = [
    (
        "UnsupportedCertVersion",
        "the server's certificate or the one in sslcert has X.509 version 1; issue one with version 3, \
         for example by giving it a subjectAltName",
    ),
    (
        "CaUsedAsEndEntity",
        "the server's certificate is marked as an authority; issue one with \
         basicConstraints=CA:FALSE, or write sslmode=require without sslrootcert",
    ),
    (
        "Expired",
        "the server's certificate or its authority has expired; renew it, or correct this machine's clock",
    ),
    ("UnknownIssuer", UNTRUSTED),
    ("BadSignature", UNTRUSTED),
    (
        "not valid for name",
        "use a host that is a subjectAltName of the server's certificate, or if it has none, write \
         sslmode=verify-ca, and name its authority with sslrootcert=FILE",
    ),
];

const UNTRUSTED: &str = "no trusted authority has signed the server's certificate; name its \
    authority with sslrootcert=FILE in the URL, or check that this file has the right one";

/// Describes an error. It leaves out the line of PostgreSQL's source that sqlx appends, which
/// readers take for a line of their SQL.
#[must_use]
pub fn explain(error: &sqlx::Error) -> String {
    match error.as_database_error() {
        Some(database) if database.try_downcast_ref::<PgDatabaseError>().is_some() => {
            format!("error returned from database: {}", database.message())
        }
        // A tunnel's error has its remedy already.
        Some(_) => error.to_string(),
        None => with_remedy(error.to_string()),
    }
}

/// Appends the remedy, if the text is that of a certificate error.
pub(crate) fn with_remedy(text: String) -> String {
    match REMEDIES.iter().find(|(name, _)| text.contains(name)) {
        Some((_, remedy)) => format!("{text}: {remedy}"),
        None => text,
    }
}
