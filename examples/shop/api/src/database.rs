//! The kinds of database that the services support.

use thiserror::Error;

/// A kind of database. Each service has its SQL for every kind in `store/sql/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseKind {
    /// `postgres://user:password@host:port/database`
    Postgres,
    /// `mysql://user:password@host:port/database`
    MariaDb,
    /// Uses the same URL format as MariaDB. The services do not need to tell the two apart.
    MySql,
    /// `sqlite:///path/to/file.db`
    Sqlite,
}

/// The error for an unsupported database URL. It omits the URL, which may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "expected postgres://user:password@host:port/database, \
     mysql://user:password@host:port/database for MariaDB and MySQL, or \
     sqlite:///path/to/file.db"
)]
pub struct UnknownDatabase;

impl DatabaseKind {
    /// All kinds, with the default first.
    pub const ALL: [Self; 4] = [Self::Postgres, Self::MariaDb, Self::MySql, Self::Sqlite];

    /// Determines the kind from the scheme of a URL.
    ///
    /// # Errors
    /// [`UnknownDatabase`] if the scheme is not supported.
    pub fn of(url: &str) -> Result<Self, UnknownDatabase> {
        match url.split_once("://") {
            Some(("postgres" | "postgresql", _)) => Ok(Self::Postgres),
            Some(("mysql" | "mariadb", _)) => Ok(Self::MariaDb),
            Some(("sqlite", _)) => Ok(Self::Sqlite),
            _ => Err(UnknownDatabase),
        }
    }

    /// The name used in command-line options and results.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::MariaDb => "mariadb",
            Self::MySql => "mysql",
            Self::Sqlite => "sqlite",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_scheme_determines_database_kind() {
        for (url, kind) in [
            ("postgres://h/a", Ok(DatabaseKind::Postgres)),
            ("postgresql://h/a", Ok(DatabaseKind::Postgres)),
            ("mysql://h/a", Ok(DatabaseKind::MariaDb)),
            ("mariadb://h/a", Ok(DatabaseKind::MariaDb)),
            ("sqlite:///a/b.db", Ok(DatabaseKind::Sqlite)),
            ("oracle://h/a", Err(UnknownDatabase)),
            ("postgres", Err(UnknownDatabase)),
        ] {
            assert_eq!(DatabaseKind::of(url), kind, "{url}");
        }
        assert!(UnknownDatabase.to_string().contains("mysql://"));
    }
}
