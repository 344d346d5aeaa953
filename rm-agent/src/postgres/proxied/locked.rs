//! Lets a branch write a table that it has locked with LOCK TABLE.
//!
//! The default mode keeps the pool's connections from reading the table's definition, which the
//! commit needs. So the definition is read before the client's statement is sent.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use sqlx::{AssertSqlSafe, Row as _};

use super::{Mode, Proxied, with_catalog_timeout};
use crate::{
    at::table::Table,
    error::Error,
    postgres::{
        capture::report::{Report, TableId, table_id},
        catalog::TableInfo,
        settings::literal,
    },
};

/// The definitions from before the last LOCK TABLE of each table, by its oid.
#[derive(Debug, Default)]
pub(super) struct Locked {
    known: Mutex<HashMap<u32, (TableId, Arc<TableInfo>)>>,
    /// Allows one read of table definitions at a time. Each may tie up a pool connection waiting
    /// for a table lock, whose holder needs the pool to commit.
    reading: tokio::sync::Mutex<()>,
}

/// Whether a commit needs queries beyond the table's definition, which the client's lock would block:
/// the table has several partitions, or lock keys that the database computes.
pub(super) fn needs_queries(table: &Table) -> bool {
    !table.computed.is_empty() || table.storage.len() > 1
}

impl Proxied {
    /// Reads the definitions of the tables with these names, in any schema, before a client's LOCK
    /// TABLE makes them unreadable. If that fails, the commit of a branch that writes them is
    /// refused.
    pub async fn before_lock(&self, names: &[String]) {
        if self.mode == Mode::At
            && let Err(error) =
                with_catalog_timeout(self.pool.lock_wait(), self.read_locked(names)).await
        {
            tracing::debug!(%error, "could not read the tables of a LOCK TABLE");
        }
    }

    async fn read_locked(&self, names: &[String]) -> Result<(), Error> {
        let names: Vec<String> = names.iter().map(|name| literal(name)).collect();
        let query = format!(
            "SELECT accede_capture.identify(oid) FROM pg_catalog.pg_class
             WHERE relname = ANY (ARRAY[{}]::name[]) AND accede_capture.state(oid) IN ('captured', 'kept')",
            names.join(", ")
        );
        let failed = || Error::database("reading the catalog");
        let _guard = self.locked.reading.lock().await;
        let mut catalog = self.catalog().await?;
        let rows = sqlx::raw_sql(AssertSqlSafe(query))
            .fetch_all(catalog.get())
            .await;
        for row in rows.map_err(failed())? {
            let id = table_id(row.try_get(0).map_err(failed())?)?;
            let info = self.pool.planner().written_table(id, catalog.get()).await?;
            self.tables.learn(&info.table);
            self.locked.known.lock().insert(id.0, (id, info));
        }
        self.release(catalog).await
    }

    /// Gives the planner the definitions, read before LOCK TABLE, of the locked tables that a
    /// branch has written.
    pub(super) fn use_locked(&self, report: &Report<'_>) -> Result<(), Error> {
        report.locked().try_for_each(|id| self.use_definition(id))
    }

    pub(super) fn use_definition(&self, id: TableId) -> Result<(), Error> {
        let known = self.locked.known.lock().get(&id.0).cloned();
        let what = match known.filter(|(known, _)| *known == id) {
            Some((_, info)) if needs_queries(&info.table) => {
                format!("the table {}", info.table.display_name())
            }
            Some((_, info)) => {
                self.pool.planner().renew_written(id, info);
                return Ok(());
            }
            None => format!("a table that it writes (oid {})", id.0),
        };
        Err(Error::Statement {
            part: format!(
                "it has locked {what} in ACCESS EXCLUSIVE mode, so the proxy cannot examine it"
            ),
            advice: "use LOCK TABLE … IN EXCLUSIVE MODE, which blocks all but plain reads"
                .to_owned(),
        })
    }
}
