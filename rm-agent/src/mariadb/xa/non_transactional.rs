//! Caches the names of the tables whose changes survive a rollback, such as MyISAM tables.

use std::sync::Arc;

use sqlx::MySqlPool;

use crate::{
    clock,
    engine::planning::{
        metadata_cache::MetadataCache,
        renewal::{Renewal, RenewsMetadata},
    },
    error::Error,
};

/// The server's tables whose storage engine does not support XA.
#[derive(Debug)]
pub(in crate::mariadb) struct NonTransactional {
    pool: MySqlPool,
    names: MetadataCache<(), Arc<[String]>>,
    renewal: Renewal,
}

impl NonTransactional {
    pub(in crate::mariadb) fn new(pool: MySqlPool) -> Arc<Self> {
        Arc::new(Self {
            pool,
            names: MetadataCache::new(1),
            renewal: Renewal::default(),
        })
    }

    /// The tables' names, in lowercase.
    ///
    /// # Errors
    ///
    /// [`Error::Database`] if the query fails.
    pub(super) async fn names(self: &Arc<Self>) -> Result<Arc<[String]>, Error> {
        if let Some((names, _)) = self.names.get(&()) {
            return Ok(names);
        }
        self.renewal.start(self);
        let read = clock::now();
        let names = self.read().await;
        let names = names.map_err(Error::database("listing non-transactional tables"))?;
        self.names.insert((), Arc::clone(&names), read);
        Ok(names)
    }

    async fn read(&self) -> Result<Arc<[String]>, sqlx::Error> {
        // Left to itself, MySQL scans all tables once for each engine. With thousands of tables,
        // the list could then expire before it arrives, and every write would read it again.
        let names = sqlx::query_scalar::<_, String>(
            "SELECT CAST(LOWER(t.TABLE_NAME) AS CHAR) FROM information_schema.TABLES t
             STRAIGHT_JOIN information_schema.ENGINES e ON e.ENGINE = t.ENGINE
             WHERE t.TABLE_TYPE = 'BASE TABLE' AND t.ENGINE <> 'InnoDB' AND e.XA <> 'YES'
               AND t.TABLE_SCHEMA NOT IN
                   ('mysql', 'sys', 'information_schema', 'performance_schema')",
        );
        Ok(names.fetch_all(&self.pool).await?.into())
    }
}

impl RenewsMetadata for NonTransactional {
    async fn renew(&self) -> bool {
        if self.names.in_use().is_empty() {
            return false;
        }
        let read = clock::now();
        // If the renewal fails, the cached list expires, and the next statement reports the error.
        if let Ok(names) = self.read().await {
            self.names.renew(&(), names, read);
        }
        true
    }
}
