//! Parses database URLs and explains common mistakes in them.

use std::str::FromStr;

use accede_proto::secret::{HOW_TO_ENCODE, is_ambiguous, is_password};
#[cfg(feature = "schema")]
use {
    crate::{error::Error, limits},
    sqlx::{Connection, Database, Pool, pool::PoolOptions},
};

/// Parses the URL of a database server. It may hold a password, so neither errors nor the log repeat
/// it.
///
/// # Errors
/// What is wrong with the URL, and what to do.
pub fn read<O: FromStr<Err = sqlx::Error>>(url: &str) -> Result<O, String> {
    let url = url.trim();
    check(url)?;
    let (place, query) = url.split_once('?').unwrap_or((url, ""));
    let options: Vec<String> = query.split('&').filter_map(for_sqlx).collect();
    let options = format!("{place}?{}", options.join("&")).parse();
    options.map_err(|error| format!("the database URL is invalid: {error}; {HOW_TO_ENCODE}"))
}

/// Refuses a URL that sqlx would misread.
///
/// # Errors
/// What is wrong with the URL, and what to do.
pub fn check(url: &str) -> Result<(), String> {
    let place = url.split('?').next().unwrap_or_default();
    let authority = place.split('/').nth(2).unwrap_or_default();
    let hosts = authority.rsplit('@').next().unwrap_or_default();
    let why = if !url.contains("://") && place.contains(['@', '=']) {
        "it must begin with postgres:// or mysql://".to_owned()
    } else if is_ambiguous(url) {
        format!("it has a #, or an @ or & in an unexpected place; {HOW_TO_ENCODE}")
    } else if hosts.contains(',') {
        "it lists several hosts; give one that leads to the primary".to_owned()
    } else {
        return Ok(());
    };
    Err(format!("the database URL is invalid: {why}"))
}

/// Rewrites a URL option for sqlx, or returns `None` to omit it.
fn for_sqlx(option: &str) -> Option<String> {
    match option.split_once('=') {
        // sqlx would read a plus as a space, unlike libpq.
        Some(("password", _)) => Some(option.replace('+', "%2B")),
        // sqlx would log the value of an option that it does not know.
        Some((name, _)) if is_password(name) => {
            tracing::warn!(name, "ignoring an unsupported option in the database URL");
            None
        }
        _ => Some(option.to_owned()),
    }
}

/// Connects to a database for `accede schema`, without retrying.
#[cfg(feature = "schema")]
pub(in crate::store) async fn connect<DB: Database>(
    options: <DB::Connection as Connection>::Options,
) -> Result<Pool<DB>, Error> {
    // Try a single connection first, to get the real error. A pool would retry and report only its
    // timeout.
    let first = tokio::time::timeout(
        limits::START_CHECK_TIMEOUT,
        DB::Connection::connect_with(&options),
    );
    first
        .await
        .unwrap_or(Err(sqlx::Error::PoolTimedOut))
        .map_err(Error::database("connecting to the database"))?
        .close()
        .await
        .map_err(Error::database("connecting to the database"))?;
    PoolOptions::new()
        .max_connections(1)
        .acquire_timeout(limits::START_CHECK_TIMEOUT)
        .connect_with(options)
        .await
        .map_err(Error::database("connecting to the database"))
}

#[cfg(test)]
mod tests {
    use sqlx::postgres::PgConnectOptions;

    use super::*;

    #[test]
    fn a_plus_in_the_password_option_stays_a_plus() {
        let options: PgConnectOptions = read("postgres://u@host/db?password=a+b").expect("valid");
        assert!(format!("{options:?}").contains("\"a+b\""));
    }
}
