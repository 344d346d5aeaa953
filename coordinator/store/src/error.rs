//! Sorts the drivers' errors by cause, and adds the remedy.

use std::io::ErrorKind;

use accede_log::rows::StoreError;
use sqlx::error::DatabaseError;
use sqlx::mysql::MySqlDatabaseError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Login,
    NoDatabase,
    /// TLS, or a startup parameter.
    UrlOptions,
    NoRight,
    NoSchema,
    NoTable,
    NoColumn,
    NoKey,
    Duplicate,
    ReadOnly,
    Locked,
    Full,
    Unreachable,
    Other,
}

/// A failed connection or statement.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) cause: Cause,
    /// The server's or the driver's own words. An error's detail is left out, since it quotes rows.
    pub(crate) message: String,
}

impl From<sqlx::Error> for Failure {
    fn from(error: sqlx::Error) -> Self {
        let (cause, message) = match &error {
            sqlx::Error::Database(error) => (cause(error.as_ref()), error.message().to_owned()),
            // That is how rustls reports a certificate that it rejects.
            sqlx::Error::Io(io) if io.kind() == ErrorKind::InvalidData => {
                let is_certificate = io.to_string().contains("certificate");
                let cause = if is_certificate {
                    Cause::UrlOptions
                } else {
                    Cause::Unreachable
                };
                (cause, accede_connect::explain(&error))
            }
            sqlx::Error::Io(io) => (Cause::Unreachable, io.to_string()),
            sqlx::Error::Configuration(why) if why.to_string().contains("RSA") => {
                let why = "the user's authentication plugin needs a connection with TLS";
                (Cause::UrlOptions, why.to_owned())
            }
            sqlx::Error::Tls(_) | sqlx::Error::Configuration(_) => {
                (Cause::UrlOptions, error.to_string())
            }
            _ => (Cause::Other, error.to_string()),
        };
        Self { cause, message }
    }
}

fn cause(error: &dyn DatabaseError) -> Cause {
    if accede_connect::is_tls_failure(error) {
        return Cause::UrlOptions;
    }
    if accede_connect::is_tunnel_failure(error) {
        return Cause::Unreachable;
    }
    if let Some(error) = error.try_downcast_ref::<MySqlDatabaseError>() {
        return match error.number() {
            number if accede_connect::is_mysql_login_error(number) => Cause::Login,
            1044 | 1049 => Cause::NoDatabase,
            3159 => Cause::UrlOptions,
            1142 | 1143 => Cause::NoRight,
            1146 => Cause::NoTable,
            1054 => Cause::NoColumn,
            1176 => Cause::NoKey,
            1062 => Cause::Duplicate,
            1290 | 1792 | 1836 => Cause::ReadOnly,
            1021 | 1114 => Cause::Full,
            1205 | 1213 => Cause::Locked,
            _ => Cause::Other,
        };
    }
    let says = |words: &str| error.message().contains(words);
    match error.code().as_deref().unwrap_or_default() {
        "28000" | "28P01" => Cause::Login,
        "3D000" => Cause::NoDatabase,
        "42501" if says("for database") => Cause::NoDatabase,
        "42501" => Cause::NoRight,
        "3F000" => Cause::NoSchema,
        "42P01" => Cause::NoTable,
        "42703" => Cause::NoColumn,
        "42P10" => Cause::NoKey,
        "53100" => Cause::Full,
        "25006" => Cause::ReadOnly,
        "55P03" | "40P01" => Cause::Locked,
        // PgBouncer has one code for all its errors.
        "08P01" if says("authentication failed") || says("no such user") => Cause::Login,
        "08P01" if says("no such database") => Cause::NoDatabase,
        "08P01" if says("unsupported startup parameter") => Cause::UrlOptions,
        _ => Cause::Other,
    }
}

impl From<Failure> for StoreError {
    fn from(Failure { cause, message }: Failure) -> Self {
        let refusal = |remedy: &str| Self::refusal(format!("{message}; {remedy}"));
        let outage = |remedy: &str| Self::outage(format!("{message}; {remedy}"));
        match cause {
            Cause::Login => refusal(
                "check the user and the password in the URL, and that the server admits this host \
                 and supports the user's authentication method",
            ),
            Cause::NoDatabase => refusal(
                "create the database and give the user access to it, or correct its name in the URL",
            ),
            Cause::UrlOptions => {
                refusal("check the URL's options, such as sslmode and ssl-ca, against the server")
            }
            Cause::NoRight => refusal(
                "GRANT SELECT, INSERT, UPDATE, DELETE on accede_log, accede_log_snapshot and \
                 accede_log_instance to the user",
            ),
            Cause::NoSchema => refusal("create a schema that is in the role's search_path"),
            Cause::NoTable => refusal(
                "if a dump is being loaded, wait until it is complete. Otherwise, save the state of a \
                 running instance with `accede backup FILE --read local` before it is restarted, \
                 and restore a backup into an empty database",
            ),
            Cause::NoColumn => refusal(
                "a table has the name of one of the log's but other columns, so specify another \
                 database",
            ),
            Cause::NoKey => outage(
                "a table of the log has no primary key. If a dump is being loaded, wait until it \
                 is complete; otherwise add the key",
            ),
            Cause::ReadOnly => outage(
                "the database is read-only. Unless a failover is in progress, point the URL at the \
                 primary, and check default_transaction_read_only or read_only",
            ),
            Cause::Locked => outage(
                "an earlier write has not ended, or another session holds a lock on the log's \
                 tables. If that lasts, check that the database's disk is not full and that the \
                 synchronous replica is up, and look for a session that blocks others",
            ),
            Cause::Full => outage("the database's disk is full, so free or add space"),
            Cause::Unreachable => outage(
                "check that the server is running, and the host, port and certificate files in the \
                 URL",
            ),
            Cause::Duplicate | Cause::Other => Self::outage(message),
        }
    }
}
