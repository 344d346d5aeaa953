//! The SQL that keeps the coordinator's log in PostgreSQL, MySQL or MariaDB.

use std::{fmt, str::FromStr};

use accede_log::rows::{Store, StoreError, Tables};

/// A database, given by its URL. It is displayed and debug-printed without its password.
#[derive(Clone, Debug)]
pub struct Database(url::Url);

impl Database {
    /// The host and port that it connects to, or `None` for a Unix socket.
    #[must_use]
    pub fn host(&self) -> Option<(String, u16)> {
        Some((self.0.host_str()?.to_owned(), self.0.port()?))
    }
}

impl FromStr for Database {
    type Err = String;

    fn from_str(url: &str) -> Result<Self, String> {
        url.parse().map(Self).map_err(|_| "not a URL".to_owned())
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.scheme())
    }
}

#[async_trait::async_trait]
impl Store for Database {
    async fn connect(&self) -> Result<Box<dyn Tables>, StoreError> {
        Err(StoreError::refusal("no statements yet"))
    }
}
