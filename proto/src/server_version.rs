//! The oldest supported database servers, which are the oldest that the tests run on.

use std::fmt;

/// A server that is older than the oldest supported version.
#[derive(Debug)]
pub struct TooOld {
    product: &'static str,
    found: String,
    oldest: &'static str,
    /// Whether a released agent ran on it, so that it may hold branches that must still finish.
    pub was_accepted: bool,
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
    check("PostgreSQL", version, "14", true)
}

/// Checks the result of `VERSION()` on MySQL or MariaDB.
///
/// # Errors
/// If the server is too old.
pub fn check_mysql(version: &str) -> Result<(), TooOld> {
    if version.contains("MariaDB") {
        let was_accepted = numbers(version) >= numbers("10.6");
        check("MariaDB", version, "10.11", was_accepted)
    } else {
        // The first version that detaches a prepared XA transaction from its session.
        check("MySQL", version, "8.0.29", false)
    }
}

fn check(
    product: &'static str,
    found: &str,
    oldest: &'static str,
    was_accepted: bool,
) -> Result<(), TooOld> {
    if numbers(found) >= numbers(oldest) {
        return Ok(());
    }
    Err(TooOld {
        product,
        found: found.to_owned(),
        oldest,
        was_accepted,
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

    fn verdict(checked: Result<(), TooOld>) -> &'static str {
        match checked {
            Ok(()) => "supported",
            Err(old) if old.was_accepted => "formerly accepted",
            Err(_) => "refused",
        }
    }

    #[test]
    fn mysql_and_mariadb_are_compared_by_number() {
        for (version, expected) in [
            ("5.7.44-log", "refused"),
            ("8.0.4-rc", "refused"),
            ("8.0.28", "refused"),
            ("8.0.29", "supported"),
            ("8.0.36-28", "supported"),
            ("8.0.42-0ubuntu0.22.04.1", "supported"),
            ("8.0.40+build1", "supported"),
            ("8.4.0", "supported"),
            ("9.7.4-2", "supported"),
            ("10.5.27-MariaDB", "refused"),
            ("10.6.0-MariaDB-log", "formerly accepted"),
            ("10.9.8-MariaDB", "formerly accepted"),
            ("10.11.2-MariaDB", "supported"),
            ("11.4.2-MariaDB-ubu2404", "supported"),
            ("unknown", "refused"),
        ] {
            assert_eq!(verdict(check_mysql(version)), expected, "{version}");
        }
    }

    #[test]
    fn postgres_is_compared_by_number() {
        for (version, expected) in [
            ("9.6.24", "formerly accepted"),
            ("13.22 (Debian 13.22-0+deb11u1)", "formerly accepted"),
            ("14.0", "supported"),
            ("19beta1", "supported"),
        ] {
            assert_eq!(verdict(check_postgres(version)), expected, "{version}");
        }
    }
}
