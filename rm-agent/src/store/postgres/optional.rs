//! Finds out whether a database has a function that an earlier version did not install.

use std::sync::atomic::{AtomicBool, Ordering};

use sqlx::{AssertSqlSafe, PgConnection, Row as _};

use crate::{clock, store::planning::metadata_cache::MetadataCache};

/// An SQL function that a database may lack because an earlier version of Accede set it up. The
/// library then behaves like that version.
#[derive(Debug)]
pub(super) struct OptionalFunction {
    name: &'static str,
    /// The warning that is logged, once, if the function is missing.
    warning: &'static str,
    is_installed: AtomicBool,
    has_warned: AtomicBool,
    missing: MetadataCache<(), ()>,
}

impl OptionalFunction {
    pub(super) fn new(name: &'static str, warning: &'static str) -> Self {
        Self {
            name,
            warning,
            is_installed: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            missing: MetadataCache::new(1),
        }
    }

    /// Checks whether the function exists. A positive result is cached forever, a negative one
    /// briefly.
    pub(super) async fn is_installed(
        &self,
        connection: &mut PgConnection,
    ) -> Result<bool, sqlx::Error> {
        if self.is_installed.load(Ordering::Relaxed) {
            return Ok(true);
        }
        if self.missing.peek(&()).is_some() {
            return Ok(false);
        }
        let query = format!("SELECT to_regproc('{}') IS NOT NULL", self.name);
        let row = sqlx::raw_sql(AssertSqlSafe(query)).fetch_one(connection);
        let is_installed = row.await?.try_get(0)?;
        if is_installed {
            self.is_installed.store(true, Ordering::Relaxed);
        } else {
            self.missing.insert((), (), clock::now());
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                tracing::warn!("{}", self.warning);
            }
        }
        Ok(is_installed)
    }
}
