//! Finds the definitions of the tables that a client's statements name, before those statements run.
//!
//! The client's search path is unknown, so a name counts only if one captured table has it. The
//! definitions only choose a queue. So they never expire, and each commit renews those of its tables.

use std::{collections::HashMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use sqlx::{AssertSqlSafe, Row as _};

use super::{Proxied, with_catalog_timeout};
use crate::{
    at::{statement::TableName, table::Table},
    clock,
    error::Error,
    limits,
    postgres::{capture::report::table_id, settings::literal},
};

#[derive(Debug)]
enum Known {
    Table(Arc<Table>),
    /// No single table had the name at this time.
    Unclear(Instant),
}

#[derive(Debug, Default)]
pub(super) struct Tables {
    known: Mutex<HashMap<TableName, Known>>,
    /// Lets a rush on a new table read its definition only once.
    reading: tokio::sync::Mutex<()>,
}

impl Tables {
    /// Returns `None` if the name must be looked up.
    pub(super) fn get(&self, name: &TableName) -> Option<Option<Arc<Table>>> {
        match self.known.lock().get(name)? {
            Known::Table(table) => Some(Some(Arc::clone(table))),
            Known::Unclear(at) => (clock::now() < *at + limits::UNCLEAR_TABLE_KEPT).then_some(None),
        }
    }

    /// Notes a table's current definition.
    pub(super) fn learn(&self, table: &Arc<Table>) {
        let (qualified, mut known) = (TableName::of(table), self.known.lock());
        let bare = TableName {
            schema: None,
            ..qualified.clone()
        };
        for name in [bare, qualified] {
            let learned = match known.get(&name) {
                Some(Known::Table(old)) if old.schema != table.schema => {
                    Known::Unclear(clock::now())
                }
                Some(Known::Unclear(_)) => continue,
                _ => Known::Table(Arc::clone(table)),
            };
            insert(&mut known, name, learned);
        }
    }
}

fn insert(known: &mut HashMap<TableName, Known>, name: TableName, found: Known) {
    if known.len() >= 2 * limits::MAX_REMEMBERED_TABLES {
        known.clear();
    }
    known.insert(name, found);
}

impl Proxied {
    pub(super) async fn look_up(&self, name: &TableName) -> Option<Arc<Table>> {
        let _reading = self.tables.reading.lock().await;
        if let Some(known) = self.tables.get(name) {
            return known;
        }
        // The client itself may have locked the table against such a read.
        let found = with_catalog_timeout(limits::TABLE_LOOKUP, self.read_table(name)).await;
        let log = |error: &Error| tracing::debug!(%error, name.name, "could not look up a table");
        let table = found.inspect_err(log).ok().flatten();
        let known = (table.clone()).map_or_else(|| Known::Unclear(clock::now()), Known::Table);
        insert(&mut self.tables.known.lock(), name.clone(), known);
        table
    }

    async fn read_table(&self, name: &TableName) -> Result<Option<Arc<Table>>, Error> {
        let query = format!(
            "SELECT accede_capture.identify(c.oid)
             FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
             WHERE c.relname = {} AND n.nspname = {} AND NOT c.relispartition
               AND accede_capture.state(c.oid) = 'captured' LIMIT 2",
            literal(&name.name),
            (name.schema.as_deref()).map_or_else(|| "n.nspname".to_owned(), literal),
        );
        let (failed, mut catalog) = (Error::database, self.catalog().await?);
        let rows = sqlx::raw_sql(AssertSqlSafe(query)).fetch_all(catalog.get());
        let mut table = None;
        if let [row] = &rows.await.map_err(failed("reading the catalog"))?[..] {
            let id = table_id(row.try_get(0).map_err(failed("reading the catalog"))?)?;
            let info = self.pool.planner().written_table(id, catalog.get()).await?;
            table = Some(Arc::clone(&info.table));
        }
        self.release(catalog).await.map(|()| table)
    }
}
