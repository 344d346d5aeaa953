//! Caches the metadata of the tables that foreign key actions change, for as long as the catalog
//! does not change.
//!
//! One DELETE can reach dozens of tables. Reading each of them again after
//! [`METADATA_RECHECK`](limits::METADATA_RECHECK) would take far longer than the statement itself.

use std::{collections::HashMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use sqlx::PgConnection;

use super::{Planning, catalog_error};
use crate::{at::statement::TableName, clock, error::Error, limits, postgres::catalog::TableInfo};

/// Changes with every row of the catalogs that a [`TableInfo`] is read from, and with the role's
/// attributes.
const VERSION_SQL: &str = "
SELECT concat_ws(' ', count(*), sum(written_by::text::int8),
                 (SELECT (oid, rolsuper, rolbypassrls, rolinherit) FROM pg_catalog.pg_roles
                  WHERE rolname = current_user))
FROM (SELECT xmin FROM pg_catalog.pg_class UNION ALL SELECT xmin FROM pg_catalog.pg_attribute
      UNION ALL SELECT xmin FROM pg_catalog.pg_attrdef UNION ALL SELECT xmin FROM pg_catalog.pg_index
      UNION ALL SELECT xmin FROM pg_catalog.pg_constraint UNION ALL SELECT xmin FROM pg_catalog.pg_type
      UNION ALL SELECT xmin FROM pg_catalog.pg_trigger UNION ALL SELECT xmin FROM pg_catalog.pg_proc
      UNION ALL SELECT xmin FROM pg_catalog.pg_rewrite UNION ALL SELECT xmin FROM pg_catalog.pg_inherits
      UNION ALL SELECT xmin FROM pg_catalog.pg_namespace
      UNION ALL SELECT xmin FROM pg_catalog.pg_auth_members) catalog(written_by)";

#[derive(Debug, Default)]
pub(super) struct Reached(Mutex<Option<Cache>>);

#[derive(Debug)]
struct Cache {
    version: String,
    /// When the catalog was last confirmed to have this version.
    checked: Instant,
    tables: HashMap<TableName, Arc<TableInfo>>,
}

impl Reached {
    pub(super) fn forget(&self) {
        *self.0.lock() = None;
    }

    /// Extends the cache's lifetime if the catalog is unchanged.
    pub(super) async fn renew(&self, connection: &mut PgConnection) -> Result<(), Error> {
        if self.0.lock().is_none() {
            return Ok(());
        }
        let now = clock::now();
        let version = read_version(connection).await?;
        if let Some(cache) = self
            .0
            .lock()
            .as_mut()
            .filter(|cache| cache.version == version)
        {
            cache.checked = cache.checked.max(now);
        }
        Ok(())
    }
}

async fn read_version(connection: &mut PgConnection) -> Result<String, Error> {
    let version = sqlx::query_scalar(VERSION_SQL).fetch_one(connection);
    version.await.map_err(catalog_error)
}

impl Planning<'_> {
    pub(super) async fn reached_table(
        &mut self,
        name: &TableName,
    ) -> Result<Arc<TableInfo>, Error> {
        let version = self.catalog_version().await?;
        let cache = &self.planner.reached.0;
        let is_current = |cache: &&mut Cache| cache.version == version;
        let known = |cache: &mut Cache| cache.tables.get(name).cloned();
        let known = cache.lock().as_mut().filter(is_current).and_then(known);
        if let Some(info) = known {
            return Ok(info);
        }
        let info = self.read_table(name).await?;
        if let Some(cache) = cache.lock().as_mut().filter(is_current)
            && cache.tables.len() < limits::MAX_REMEMBERED_TABLES
        {
            cache.tables.insert(name.clone(), Arc::clone(&info));
        }
        Ok(info)
    }

    async fn catalog_version(&mut self) -> Result<String, Error> {
        let (cache, now) = (&self.planner.reached.0, clock::now());
        if let Some(cache) = &*cache.lock()
            && now.saturating_duration_since(cache.checked) < limits::METADATA_RECHECK
        {
            self.since = self.since.min(cache.checked);
            return Ok(cache.version.clone());
        }
        let version = read_version(self.connection).await?;
        let mut cache = cache.lock();
        let unchanged = cache.take().filter(|cache| cache.version == version);
        let tables = if let Some(unchanged) = unchanged {
            unchanged.tables
        } else {
            // The cached effects of trigger functions must be as fresh as the tables.
            self.planner.shared.functions.forget();
            HashMap::new()
        };
        *cache = Some(Cache {
            version: version.clone(),
            checked: now,
            tables,
        });
        drop(cache);
        Ok(version)
    }
}
