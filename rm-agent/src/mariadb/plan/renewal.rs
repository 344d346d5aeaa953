//! Renews the cached metadata in the background.
//!
//! A table is read again only if the evidence for its metadata has changed:
//!
//! | A change of | shows in |
//! |---|---|
//! | its columns, indexes, constraints, engine or triggers | its fingerprint |
//! | the user's privileges on its columns | the fingerprint's extension |
//! | the column names of a table that it references | the fingerprint's extension |
//! | the foreign keys that reference it | one scan for all tables |
//!
//! Views and functions are checked again each time.

use std::{collections::HashMap, sync::Arc, time::Instant};

use sqlx::{MySqlConnection, MySqlPool};

use super::{FullName, Planner, full_name, reads::Used};
use crate::{
    at::{
        statement::TableName,
        table::{IncomingKey, Table},
    },
    clock,
    engine::planning::renewal::RenewsMetadata,
    error::Error,
    limits,
    mariadb::{
        catalog::{
            TableInfo,
            fingerprint::{self, Fingerprint},
        },
        error_number,
    },
};

/// While this stays the same, so does a table's metadata.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Evidence {
    fingerprint: Fingerprint,
    incoming: Result<Vec<IncomingKey>, String>,
}

/// A table's metadata, and the time at which it was current.
type Renewed = (Arc<TableInfo>, Instant);

impl RenewsMetadata for Planner {
    async fn renew(&self) -> bool {
        let is_idle = self.tables.in_use().is_empty() && self.harmless.in_use().is_empty();
        let Some(pool) = self.background.as_ref().filter(|_| !is_idle) else {
            return false;
        };
        if let Err(error) = self.renew_on(pool).await {
            tracing::debug!(%error, "cannot renew the tables' metadata in the background");
        }
        true
    }
}

impl Planner {
    /// Renews the metadata that is in use. An entry that cannot be renewed expires, and the next
    /// statement that needs it reports the error.
    async fn renew_on(&self, pool: &MySqlPool) -> Result<(), Error> {
        let since = clock::now();
        let acquired = pool.acquire().await;
        let mut connection = acquired.map_err(Error::database("acquiring a connection"))?;
        let server = self.server(&mut connection).await?;
        // A table may be cached both with and without the name of its schema.
        let mut renewed: HashMap<FullName, Renewed> = HashMap::new();
        let mut plain_tables = Vec::new();
        for name in self.tables.in_use() {
            let cached = self.tables.peek(&name);
            let known = cached
                .as_ref()
                .and_then(|info| renewed.get(&full_name(&info.table)));
            let current = match (known, cached) {
                (Some(known), _) => Ok(known.clone()),
                (None, Some(info)) => self.renew_table(&name, info, &mut connection, since).await,
                (None, None) => self.read_table(&name, &mut connection, Some(since)).await,
            };
            let (info, read) = match current {
                Ok(current) => current,
                Err(error @ Error::Database { .. }) => return Err(error),
                Err(_) => continue,
            };
            if self.tables.renew(&name, Arc::clone(&info), read) {
                self.guard(&info);
            }
            // Every view has an obstacle.
            if info.obstacle.is_none() {
                plain_tables.push(Used::Relation(name));
            }
            renewed.insert(full_name(&info.table), (info, read));
        }
        for name in self.harmless.in_use() {
            if plain_tables.contains(&name) {
                self.harmless.renew(&name, false, since);
                continue;
            }
            let read = clock::now();
            match self.check_used(&name, server, &mut connection).await {
                Ok(is_view) => {
                    self.harmless.renew(&name, is_view, read);
                }
                Err(error @ Error::Database { .. }) => return Err(error),
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Returns `cached` if the evidence confirms it, and otherwise reads the table.
    async fn renew_table(
        &self,
        name: &TableName,
        cached: Arc<TableInfo>,
        connection: &mut MySqlConnection,
        since: Instant,
    ) -> Result<Renewed, Error> {
        let key = full_name(&cached.table);
        let found = match self.read_evidence(&cached.table, connection, since).await {
            Ok(evidence) => (evidence, cached),
            // SHOW CREATE TABLE needs more privileges than the catalog does.
            Err(error) if error_number(&error).is_some() => {
                return self.read_table(name, connection, Some(since)).await;
            }
            Err(error) => return Err(Error::database("reading the catalog")(error)),
        };
        if self.confirmed.lock().get(&key) == Some(&found) {
            return Ok((found.1, since));
        }
        let (info, read) = self.read_table(name, connection, Some(since)).await?;
        // DDL may have run between the two reads. So evidence counts only if the metadata was the
        // same before and after it.
        if info == found.1 {
            let mut confirmed = self.confirmed.lock();
            if confirmed.len() >= limits::MAX_REMEMBERED_TABLES {
                confirmed.clear();
            }
            confirmed.insert(key, found);
        }
        Ok((info, read))
    }

    async fn read_evidence(
        &self,
        table: &Table,
        connection: &mut MySqlConnection,
        since: Instant,
    ) -> Result<Evidence, sqlx::Error> {
        let (references, _) = self.scan(connection, &table.schema, Some(since)).await?;
        Ok(Evidence {
            fingerprint: fingerprint::read_extended(connection, table).await?,
            incoming: references.to(&table.name, &table.columns),
        })
    }
}
