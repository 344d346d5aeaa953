//! Configures a service's database and provides its AT or XA connection pool.

use std::time::Duration;

use accede::{
    Accede, Builder, Error, mariadb,
    postgres::{AtPool, XaPool},
    sqlite,
};

use crate::database::DatabaseKind;

/// The database's lock timeout. In XA, rows stay locked until the order is decided, so two orders
/// that wait for each other fail after this time.
const LOCK_WAIT: Duration = Duration::from_secs(3);

/// A service's database.
#[derive(Clone, Copy, Debug)]
pub struct Home<'a> {
    /// The resource name that operators see.
    pub resource: &'static str,
    /// The kind of database.
    pub kind: DatabaseKind,
    /// The connection URL.
    pub url: &'a str,
    /// Whether local transactions are prepared (XA) instead of undone from row images (AT).
    pub xa: bool,
}

/// A connection pool for AT or XA branches, on any kind of database.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the variants are self-explanatory")]
pub enum Branches {
    Postgres(AtPool),
    PostgresXa(XaPool),
    MariaDb(mariadb::AtPool),
    MariaDbXa(mariadb::XaPool),
    Sqlite(sqlite::AtPool),
}

impl Home<'_> {
    /// Adds the database. Its kind is known only at run time, so it goes to the agent's builder
    /// instead of [`Builder::postgres`].
    pub fn with(&self, accede: Builder) -> Builder {
        let Self { resource, url, .. } = *self;
        accede.agent(|agent| match (self.kind, self.xa) {
            (DatabaseKind::Postgres, false) => agent.postgres(resource, url),
            (DatabaseKind::Postgres, true) => {
                agent.postgres_pool(resource, AtPool::builder(url).lock_wait(LOCK_WAIT))
            }
            (DatabaseKind::MariaDb | DatabaseKind::MySql, false) => agent.mariadb(resource, url),
            (DatabaseKind::MariaDb | DatabaseKind::MySql, true) => {
                let pool = mariadb::AtPool::builder(url).lock_wait(LOCK_WAIT);
                agent.mariadb_pool(resource, pool)
            }
            (DatabaseKind::Sqlite, _) => agent.sqlite(resource, url),
        })
    }

    /// Creates the service's tables with the SQL for its kind of database.
    ///
    /// # Errors
    /// If the database returns an error.
    pub async fn create_tables(
        &self,
        accede: &Accede<()>,
        sql: fn(DatabaseKind) -> &'static str,
    ) -> Result<(), Error> {
        let agent = accede.agent()?;
        let (sql, resource) = (sqlx::raw_sql(sql(self.kind)), self.resource);
        let created = match self.kind {
            DatabaseKind::Postgres => sql
                .execute(agent.postgres_pool(resource)?.plain())
                .await
                .map(drop),
            DatabaseKind::MariaDb | DatabaseKind::MySql => {
                let pool = agent.mariadb_pool(resource)?;
                sql.execute(pool.plain()).await.map(drop)
            }
            DatabaseKind::Sqlite => {
                let pool = agent.sqlite_pool(resource)?;
                sql.execute(pool.plain()).await.map(drop)
            }
        };
        Ok(created?)
    }

    /// Returns the pool on which local transactions begin.
    ///
    /// # Errors
    /// If the database was not added to the agent.
    pub fn branches(&self, accede: &Accede<()>) -> Result<Branches, Error> {
        let (agent, resource) = (accede.agent()?, self.resource);
        Ok(match (self.kind, self.xa) {
            (DatabaseKind::Postgres, false) => Branches::Postgres(agent.postgres_pool(resource)?),
            (DatabaseKind::Postgres, true) => {
                Branches::PostgresXa(agent.postgres_pool(resource)?.xa())
            }
            (DatabaseKind::MariaDb | DatabaseKind::MySql, false) => {
                Branches::MariaDb(agent.mariadb_pool(resource)?)
            }
            (DatabaseKind::MariaDb | DatabaseKind::MySql, true) => {
                Branches::MariaDbXa(agent.mariadb_pool(resource)?.xa())
            }
            (DatabaseKind::Sqlite, _) => Branches::Sqlite(agent.sqlite_pool(resource)?),
        })
    }
}
