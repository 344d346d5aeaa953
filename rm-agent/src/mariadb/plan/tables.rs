//! Caches the metadata of tables.

use std::{sync::Arc, time::Instant};

use sqlx::MySqlConnection;

use super::{
    super::catalog::{self, TableInfo, references::References},
    Age, Planner, full_name, refuse,
};
use crate::{at::statement::TableName, clock, error::Error};

impl Planner {
    /// Clears all cached metadata, after a table turned out to have changed.
    pub(in crate::mariadb) fn forget(&self) {
        self.plans.forget();
        self.tables.forget();
        self.views.forget();
        self.harmless.forget();
        self.references.forget();
        self.objects.forget();
    }

    /// The foreign keys that reference a schema's tables. Keys declared in the same
    /// schema are current. Keys from other schemas are at most
    /// [`METADATA_RECHECK`](crate::limits::METADATA_RECHECK) old.
    pub(in crate::mariadb) async fn references(
        &self,
        connection: &mut MySqlConnection,
        schema: &str,
    ) -> Result<Arc<References>, sqlx::Error> {
        if let Some((known, _)) = self.references.get(schema) {
            if known.is_current(connection).await? {
                return Ok(known);
            }
            self.forget();
        }
        let scanned = self.scan(connection, schema, Some(clock::now())).await?;
        Ok(scanned.0)
    }

    /// The foreign keys that reference a schema's tables, and when they were read: at `since` or later.
    pub(super) async fn scan(
        &self,
        connection: &mut MySqlConnection,
        schema: &str,
        since: Option<Instant>,
    ) -> Result<(Arc<References>, Instant), sqlx::Error> {
        // A planner without a background pool checks each table only once, so any earlier scan of
        // the foreign keys is recent enough.
        let is_recent = |read: Instant| Some(read) >= since || self.background.is_none();
        if let Some(known) = self
            .references
            .get(schema)
            .filter(|known| is_recent(known.1))
        {
            return Ok(known);
        }
        let read = clock::now();
        let found = Arc::new(References::read(connection, schema).await?);
        self.references
            .insert(schema.to_owned(), Arc::clone(&found), read);
        Ok((found, read))
    }

    /// A table's metadata, for a caller that makes no plan.
    pub(in crate::mariadb) async fn cached_table(
        &self,
        name: &TableName,
        connection: &mut MySqlConnection,
    ) -> Result<Arc<TableInfo>, Error> {
        self.table(name, connection, &mut Age::now()).await
    }

    pub(super) async fn table(
        &self,
        name: &TableName,
        connection: &mut MySqlConnection,
        age: &mut Age,
    ) -> Result<Arc<TableInfo>, Error> {
        let (info, read) = match self.tables.get(name) {
            Some(cached) if !age.distrusts_cache => cached,
            _ => {
                let (info, read) = self.read_table(name, connection, None).await?;
                self.guard(&info);
                self.tables.insert(name.clone(), Arc::clone(&info), read);
                (info, read)
            }
        };
        age.rely_on(read);
        age.assumed.add(&info);
        Ok(info)
    }

    /// Reads a table's metadata, if it exists. Only the foreign keys to it may come from the cache.
    pub(in crate::mariadb) async fn current_table(
        &self,
        name: &TableName,
        connection: &mut MySqlConnection,
    ) -> Result<Option<Arc<TableInfo>>, sqlx::Error> {
        match self.read_table(name, connection, None).await {
            Err(Error::Database { source, .. }) => Err(source),
            read => Ok(read.ok().map(|(info, _)| info)),
        }
    }

    /// Reads a table's metadata, and also returns the time at which its oldest part was read. A scan
    /// of the foreign keys opens every table, so a cached one is used if it is from after `since`, or
    /// else from after the table was created.
    pub(super) async fn read_table(
        &self,
        name: &TableName,
        connection: &mut MySqlConnection,
        since: Option<Instant>,
    ) -> Result<(Arc<TableInfo>, Instant), Error> {
        let failed = || Error::database("reading the catalog");
        let began = clock::now();
        let server = self.server(connection).await?;
        let found = catalog::find_table(connection, name).await;
        let found = found.map_err(failed())?.ok_or_else(|| {
            refuse(
                format!("the table {} does not exist", name.name),
                "check its name and the connection's database",
            )
        })?;
        let since = since.or_else(|| began.checked_sub(found.age));
        let scan = self.scan(connection, &found.schema, since).await;
        let (references, scanned) = scan.map_err(failed())?;
        let info = catalog::read_table(connection, found, &references, server).await;
        let mut info = info.map_err(failed())?;
        if let Some(table) = Arc::get_mut(&mut info.table) {
            let mut numbers = self.numbers.lock();
            let next = u32::try_from(numbers.len() + 1).unwrap_or(u32::MAX);
            table.oid = *numbers.entry(full_name(table)).or_insert(next);
            drop(numbers);
            self.allowed.mark_columns(table);
        }
        Ok((Arc::new(info), began.min(scanned)))
    }
}
