//! The oldest supported database servers, which are the oldest that the tests run on.

use std::{fmt, sync::Once};

/// A server that is older than the oldest supported version.
#[derive(Debug)]
pub struct TooOld {
    product: &'static str,
    found: String,
    oldest: &'static str,
}

impl TooOld {
    /// Logs that Accede runs on this server anyway. A process does so only once, because every
    /// readiness probe repeats the check.
    pub fn warn(&self) {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            tracing::warn!(
                "the database server's version is {}, but Accede is tested only with {} {} or \
                 later; upgrade the server",
                self.found,
                self.product,
                self.oldest
            );
        });
    }
}

impl fmt::Display for TooOld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the database server's version is {}, but {} {} or later is required; upgrade the server",
            self.found, self.product, self.oldest
        )
    }
}

impl std::error::Error for TooOld {}

/// Checks PostgreSQL's setting `server_version`.
///
/// # Errors
/// If the server is too old.
pub fn check_postgres(version: &str) -> Result<(), TooOld> {
    // The first version with CREATE OR REPLACE TRIGGER.
    check("PostgreSQL", version, "14")
}

/// Checks the result of `VERSION()` on MySQL or MariaDB.
///
/// # Errors
/// If the server is too old.
pub fn check_mysql(version: &str) -> Result<(), TooOld> {
    if !version.contains("MariaDB") {
        // The first version that detaches a prepared XA transaction from its session.
        return check("MySQL", version, "8.0.29");
    }
    // MariaDB 10 has this prefix in its handshake, and some proxies repeat it.
    let version = version.strip_prefix("5.5.5-").unwrap_or(version);
    check("MariaDB", version, "10.11")
}

fn check(product: &'static str, found: &str, oldest: &'static str) -> Result<(), TooOld> {
    if numbers(found) >= numbers(oldest) {
        return Ok(());
    }
    Err(TooOld {
        product,
        found: found.to_owned(),
        oldest,
    })
}

/// The leading numbers of a version, without the suffixes that vendors add.
fn numbers(version: &str) -> Vec<u32> {
    let parts = version.split(|c: char| !c.is_ascii_digit());
    parts.map_while(|part| part.parse().ok()).take(3).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mysql_and_mariadb_are_compared_by_number() {
        for (version, is_accepted) in [
            ("5.7.44-log", false),
            ("8.0.4-rc", false),
            ("8.0.28", false),
            ("8.0.29", true),
            ("8.0.36-28", true),
            ("8.0.42-0ubuntu0.22.04.1", true),
            ("8.0.40+build1", true),
            ("8.4.0", true),
            ("9.7.4-2", true),
            ("10.10.7-MariaDB", false),
            ("10.11.2-MariaDB", true),
            ("5.5.5-10.11.6-MariaDB-log", true),
            ("11.4.2-MariaDB-ubu2404", true),
            ("unknown", false),
        ] {
            assert_eq!(check_mysql(version).is_ok(), is_accepted, "{version}");
        }
    }

    #[test]
    fn postgres_is_compared_by_number() {
        for (version, is_accepted) in [
            ("9.6.24", false),
            ("13.22 (Debian 13.22-0+deb11u1)", false),
            ("14.0", true),
            ("19beta1", true),
        ] {
            assert_eq!(check_postgres(version).is_ok(), is_accepted, "{version}");
        }
    }
}
