//! Refreshes the metadata that is in use before it expires, on a phase-two connection.

use std::sync::Arc;

use sqlx::{AssertSqlSafe, PgConnection, PgPool};

use super::{Planner, catalog_error};
use crate::{
    at::statement::TableName,
    clock,
    error::Error,
    limits,
    store::{
        planning::renewal::RenewsMetadata,
        postgres::{capture::Setup, catalog::TableInfo, connection::PooledConnection},
    },
};

/// A pool's planner, and the connections on which its caches are renewed.
#[derive(Debug)]
pub(in crate::store::postgres) struct RenewalTarget {
    pub(in crate::store::postgres) planner: Planner,
    pub(in crate::store::postgres) connections: PgPool,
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
            "BEGIN; SET LOCAL lock_timeout = {}",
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
        for name in self.tables.in_use() {
            let known = self.tables.peek(&name);
            if let Some(info) = self.read_again(known, &name, connection).await? {
                self.tables.renew(&name, info, read);
            }
        }
        for id in self.shared.written.in_use() {
            let Some(known) = self.shared.written.peek(&id) else {
                continue;
            };
            let name = TableName::of(&known.table);
            if let Some(info) = self.read_again(Some(known), &name, connection).await? {
                self.shared.written.renew(&id, info, read);
            }
        }
        Ok(())
    }

    /// Rereads a table. Returns `None` if this connection resolves the name to another table or has
    /// another role. The application's sessions then have to read the table themselves.
    async fn read_again(
        &self,
        known: Option<Arc<TableInfo>>,
        name: &TableName,
        connection: &mut PgConnection,
    ) -> Result<Option<Arc<TableInfo>>, Error> {
        let Some(known) = known else { return Ok(None) };
        let info = match self.planning(connection).read_table(name).await {
            Err(Error::Statement { .. }) => return Ok(None),
            info => info?,
        };
        let view = |info: &TableInfo| (info.table.oid, info.reader);
        Ok((view(&info) == view(&known)).then_some(info))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::store::tests::{Fixture, xid};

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
