//! Refreshes the metadata that is in use before it expires, on a phase-two connection.

use std::{collections::HashMap, hash::Hash, sync::Arc, time::Duration};

use sqlx::{AssertSqlSafe, PgConnection, PgPool};

use super::{Planner, catalog_error};
use crate::{
    at::statement::TableName,
    clock,
    engine::planning::{metadata_cache::MetadataCache, renewal::RenewsMetadata},
    error::Error,
    limits,
    postgres::{
        capture::Setup,
        catalog::{TableInfo, quoted_name, versions},
        connection::PooledConnection,
    },
};

/// How long after its last use an unchanged table is kept fresh, while the pool has any work.
/// Confirming it for so long costs about as much as reading it once more.
const CONFIRMED_FOR: Duration = Duration::from_secs(5 * 60);

/// Changes with every commit on the server, and with what names mean to this session.
const MOMENT: &str = "SELECT concat_ws(' ', pg_catalog.pg_current_snapshot(),
    pg_catalog.pg_postmaster_start_time(), current_user, pg_catalog.current_schemas(false))";

/// The tables' versions as last read, which an idle server need not compute again.
#[derive(Debug, Default)]
pub(super) struct Versions {
    moment: String,
    by_name: HashMap<String, String>,
}

impl Versions {
    async fn read(
        &mut self,
        connection: &mut PgConnection,
        names: &[String],
    ) -> Result<Vec<String>, sqlx::Error> {
        let moment: String = sqlx::query_scalar(MOMENT)
            .fetch_one(&mut *connection)
            .await?;
        if moment != self.moment {
            self.moment = moment;
            self.by_name.clear();
        }
        let known = names.iter().map(|name| self.by_name.get(name).cloned());
        if let Some(known) = known.collect() {
            return Ok(known);
        }
        let read = versions(connection, names).await?;
        self.by_name.extend(names.iter().cloned().zip(read.clone()));
        Ok(read)
    }
}

/// A pool's planner, and the connections on which its caches are renewed.
#[derive(Debug)]
pub(in crate::postgres) struct RenewalTarget {
    pub(in crate::postgres) planner: Planner,
    pub(in crate::postgres) connections: PgPool,
}

impl RenewsMetadata for RenewalTarget {
    async fn renew(&self) -> bool {
        let Planner { tables, shared, .. } = &self.planner;
        if tables.in_use().is_empty() && shared.written.in_use().is_empty() {
            return false;
        }
        if let Err(error) = self.renew_on_a_connection().await {
            tracing::debug!(%error, "could not renew the metadata of tables in the background");
        }
        true
    }
}

impl RenewalTarget {
    async fn renew_on_a_connection(&self) -> Result<(), Error> {
        let mut pooled =
            PooledConnection::new(self.connections.acquire().await.map_err(catalog_error)?);
        pooled.mark_dirty();
        // A table that a migration has locked must not tie up a connection that phase two needs.
        let begin = format!(
            "BEGIN; SET LOCAL lock_timeout = {}; SET LOCAL jit = off",
            limits::MIN_LOCK_TIMEOUT.as_millis()
        );
        let begin = sqlx::raw_sql(AssertSqlSafe(begin)).execute(pooled.get());
        begin.await.map_err(catalog_error)?;
        let renewed = self.planner.renew(pooled.get()).await;
        pooled.roll_back().await.map_err(catalog_error)?;
        renewed
    }
}

impl Planner {
    async fn renew(&self, connection: &mut PgConnection) -> Result<(), Error> {
        let read = clock::now();
        let setup = Setup::read(connection).await.map_err(catalog_error)?;
        self.shared.setup.renew(&(), Arc::new(setup), read);
        self.reached.renew(connection).await?;
        self.renew_tables(&self.tables, |name, _| name.clone(), connection)
            .await?;
        let written = &self.shared.written;
        self.renew_tables(written, |_, info| TableName::of(&info.table), connection)
            .await
    }

    /// Confirms the unchanged tables with one query, and rereads the others if they are in use.
    async fn renew_tables<K: Clone + Eq + Hash + Send + Sync>(
        &self,
        cache: &MetadataCache<K, Arc<TableInfo>>,
        name_of: fn(&K, &TableInfo) -> TableName,
        connection: &mut PgConnection,
    ) -> Result<(), Error> {
        let (known, read) = (cache.used_within(CONFIRMED_FOR), clock::now());
        if known.is_empty() {
            return Ok(());
        }
        let names: Vec<_> = known
            .iter()
            .map(|(key, info)| quoted_name(&name_of(key, info)))
            .collect();
        let versions = self
            .shared
            .versions
            .lock()
            .await
            .read(connection, &names)
            .await;
        let versions = versions.map_err(catalog_error)?;
        let mut changed = HashMap::new();
        for ((key, info), version) in known.into_iter().zip(versions) {
            if info.version == Some(version) {
                cache.renew(&key, info, read);
            } else {
                changed.insert(key, info);
            }
        }
        for key in cache.in_use() {
            let Some(known) = changed.get(&key) else {
                continue;
            };
            let (name, read) = (name_of(&key, known), clock::now());
            if let Some(info) = self.read_again(known, &name, connection).await? {
                cache.renew(&key, info, read);
            }
        }
        Ok(())
    }

    /// Rereads a table. Returns `None` if this connection resolves the name to another table or has
    /// another role. The application's sessions then have to read the table themselves.
    async fn read_again(
        &self,
        known: &TableInfo,
        name: &TableName,
        connection: &mut PgConnection,
    ) -> Result<Option<Arc<TableInfo>>, Error> {
        let info = match self.planning(connection).read_table(name).await {
            Err(Error::Statement { .. }) => return Ok(None),
            info => info?,
        };
        let view = |info: &TableInfo| (info.table.oid, info.reader);
        Ok((view(&info) == view(known)).then_some(info))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::{Fixture, xid};

    const SCHEMA: &str = "
        CREATE DOMAIN amount AS int;
        CREATE TYPE pair AS (a int);
        CREATE TABLE parent (id int PRIMARY KEY);
        CREATE TABLE t (id int PRIMARY KEY, a amount, parent int REFERENCES parent) PARTITION BY LIST (id);
        CREATE TABLE part PARTITION OF t FOR VALUES IN (1);
        CREATE TABLE other (id int PRIMARY KEY, t int, pair pair);
        CREATE FUNCTION helper() RETURNS void LANGUAGE sql AS '';
        CREATE FUNCTION fire() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM helper(); RETURN NEW; END'";

    #[tokio::test]
    async fn version_changes_with_all_that_a_table_depends_on_and_not_with_other_tables() {
        let f = Fixture::<sqlx::Postgres>::new(SCHEMA).await;
        let mut connection = f.pool.phase_two().acquire().await.expect("connects");
        let mut planning = f.pool.planner().planning(&mut connection);
        let mut read = async |name| {
            let name = TableName::qualified("public", name);
            planning.read_table(&name).await.expect("reads")
        };
        assert_eq!(read("other").await.version, None);
        let mut last = read("t").await;
        f.execute("CREATE TEMP TABLE scratch (id serial PRIMARY KEY); TRUNCATE other; ANALYZE t")
            .await;
        assert_eq!(read("t").await.version, last.version);
        for change in [
            "CREATE UNIQUE INDEX later ON t (id, a)",
            "ALTER INDEX later RENAME TO renamed",
            "CREATE UNIQUE INDEX ON part (a)",
            "ALTER TABLE other ADD CONSTRAINT k FOREIGN KEY (t) REFERENCES t NOT VALID",
            "ALTER TABLE other VALIDATE CONSTRAINT k",
            "ALTER TABLE other RENAME t TO u",
            "ALTER TABLE parent RENAME TO mother",
            "DROP TABLE other",
            "CREATE TABLE second PARTITION OF t FOR VALUES IN (2)",
            "TRUNCATE second",
            "CREATE VIEW v AS SELECT",
            "ALTER VIEW v RENAME TO w",
            "ALTER TABLE t ALTER a SET DEFAULT 1",
            "ALTER DOMAIN amount ADD CHECK (VALUE > 0) NOT VALID",
            "ALTER DOMAIN amount RENAME TO total",
            "CREATE TRIGGER fire AFTER INSERT ON part FOR EACH ROW EXECUTE FUNCTION fire()",
            "CREATE OR REPLACE FUNCTION helper() RETURNS void LANGUAGE sql AS 'DELETE FROM mother'",
        ] {
            f.execute(change).await;
            let before = std::mem::replace(&mut last, read("t").await);
            assert_ne!(before.version, last.version, "{change}");
        }
        assert_eq!(last.triggers[0].writes, super::super::Writes::Rows);
    }

    #[tokio::test]
    async fn unchanged_table_is_renewed_without_being_read_again() {
        let f = Fixture::<sqlx::Postgres>::new(SCHEMA).await;
        let mut connection = f.pool.phase_two().acquire().await.expect("connects");
        let (planner, name) = (f.pool.planner(), TableName::qualified("public", "t"));
        let info = planner.planning(&mut connection).read_table(&name).await;
        let (info, expired) = (
            info.expect("reads"),
            clock::now() - limits::METADATA_RECHECK,
        );
        planner
            .tables
            .insert(name.clone(), Arc::clone(&info), expired);
        // On a slow machine, the entry can expire again before it is looked at.
        for _ in 0..100 {
            planner.renew(&mut connection).await.expect("renews");
            if let Some(renewed) = planner.tables.peek(&name) {
                return assert!(Arc::ptr_eq(&renewed, &info));
            }
        }
        panic!("the entry stays expired");
    }

    #[tokio::test]
    async fn metadata_in_use_is_renewed_in_the_background() {
        let f = Fixture::<sqlx::Postgres>::new("CREATE TABLE t (id int PRIMARY KEY, a int)").await;
        let planner = f.pool.planner();
        let renewed = async {
            loop {
                let name = planner.tables.in_use().pop();
                match name.and_then(|name| planner.tables.peek(&name)) {
                    Some(info) if !info.table.unique.is_empty() => return,
                    Some(_) => tokio::time::sleep(Duration::from_millis(20)).await,
                    // Set up the stale cache entry: on the first pass, and again if the machine is
                    // so slow that the entry has expired.
                    None => {
                        f.execute("DROP INDEX IF EXISTS later").await;
                        planner.forget();
                        f.branch(xid(1), &["DELETE FROM t"]).await.expect("commits");
                        f.execute("CREATE UNIQUE INDEX later ON t (a)").await;
                    }
                }
            }
        };
        let renewed = tokio::time::timeout(Duration::from_secs(120), renewed).await;
        renewed.expect("the new index becomes known");
    }
}
