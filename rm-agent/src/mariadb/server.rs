//! Distinguishes MariaDB from MySQL, whose dialects are nearly the same.
//!
//! Where only a name differs, one statement serves both: MySQL skips `/*M! … */`, and MariaDB skips
//! `/*!80000 … */`.

use sqlx::{MySqlConnection, Row as _};

/// The server behind a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    MariaDb,
    /// MySQL has no RETURNING, and lets any session end a prepared transaction.
    MySql,
}

impl Server {
    /// Queries the server's version to find out its kind.
    pub(super) async fn of(connection: &mut MySqlConnection) -> Result<Self, sqlx::Error> {
        // The server answers this query itself, whereas a proxy may report its own version on
        // connecting.
        let row = sqlx::raw_sql("SELECT VERSION() LIMIT 1")
            .fetch_one(connection)
            .await?;
        let version: String = row.try_get_unchecked(0)?;
        Ok(Self::read(&version))
    }

    pub(super) fn read(version: &str) -> Self {
        if version.contains("MariaDB") {
            Self::MariaDb
        } else {
            Self::MySql
        }
    }
}
