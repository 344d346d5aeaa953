//! A database that holds a log, and how to connect to it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use accede_log::rows::{Store, StoreError, Tables};
use async_trait::async_trait;
use rustls::crypto::{CryptoProvider, ring};

use crate::options::{self, Options};
use crate::warnings::Warnings;
use crate::{mysql, postgres};

/// A database, given by its URL. It is displayed and debug-printed without its password and options.
#[derive(Clone)]
pub struct Database(Arc<Shared>);

struct Shared {
    options: Options,
    shown: String,
    /// The names of the URL's unsupported options. A URL is parsed before logging begins.
    ignored: Vec<String>,
    warnings: Warnings,
}

impl Database {
    /// The host and port that it connects to, or `None` for a Unix socket.
    #[must_use]
    pub fn host(&self) -> Option<(String, u16)> {
        let (host, port) = self.0.options.host()?;
        Some((host.trim_matches(['[', ']']).to_owned(), port))
    }
}

impl FromStr for Database {
    type Err = String;

    fn from_str(url: &str) -> Result<Self, String> {
        let (options, ignored) = options::parse(url.trim())
            .map_err(|why| format!("the database URL is invalid: {why}"))?;
        Ok(Self(Arc::new(Shared {
            shown: options.to_string(),
            options,
            ignored,
            warnings: Warnings::default(),
        })))
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.shown)
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Database").field(&self.0.shown).finish()
    }
}

#[async_trait]
impl Store for Database {
    async fn connect(&self) -> Result<Box<dyn Tables>, StoreError> {
        let warn = |warning: &str| self.0.warnings.warn(&self.0.shown, warning);
        for name in &self.0.ignored {
            warn(&format!(
                "ignoring the unsupported option {name} in the database URL; remove it"
            ));
        }
        // To verify only a certificate's authority, sqlx uses the default provider, and panics if
        // there is none.
        if CryptoProvider::get_default().is_none() {
            // This fails only if another thread has just installed one.
            let _ = ring::default_provider().install_default();
        }
        Ok(Box::new(match &self.0.options {
            Options::Postgres(options) => postgres::connect(options, warn).await?,
            Options::MySql(options) => mysql::connect(options, warn).await?,
        }))
    }
}
