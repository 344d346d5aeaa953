//! The SQLite-specific state of a connection pool.

use std::sync::Arc;

use parking_lot::Mutex;
use sqlx::{Either, Row as _, Sqlite, SqliteConnection, SqlitePool};

use super::{
    AtPool, Statement,
    capture::Capture,
    catalog::{self, Catalog},
    plan::{Plan, plan},
    write_queue::WriteQueue,
};
use crate::{
    context::Kind,
    engine::{
        dialect::{Dialect as _, Steps},
        planning::allowed::Allowed,
        pool::cache::ConnectionCache,
    },
};

/// The SQLite-specific part of a pool.
pub(crate) struct SqlitePoolState {
    /// The connections for branches.
    pub(super) branches: Arc<ConnectionCache<Sqlite>>,
    /// The connections for read-only work.
    pub(super) reads: Arc<ConnectionCache<Sqlite>>,
    /// The connections for the queries of searches, which must not queue behind work that waits for the write lock.
    pub(super) lookups: SqlitePool,
    pub(super) allowed: Allowed,
    pub(super) catalog: Mutex<Option<Arc<Catalog>>>,
    pub(super) write_queue: WriteQueue,
}

impl AtPool {
    pub(super) fn branches(&self) -> &Arc<ConnectionCache<Sqlite>> {
        &self.own().branches
    }

    pub(super) fn reads(&self) -> &Arc<ConnectionCache<Sqlite>> {
        &self.own().reads
    }

    pub(super) fn write_queue(&self) -> &WriteQueue {
        &self.own().write_queue
    }

    pub(super) fn allowed(&self) -> &Allowed {
        &self.own().allowed
    }

    /// The catalog at this version of the schema, which is that of the connection's open
    /// transaction.
    pub(super) async fn catalog(
        &self,
        connection: &mut SqliteConnection,
        version: i64,
    ) -> Result<Arc<Catalog>, sqlx::Error> {
        let known = self.own().catalog.lock().clone();
        if let Some(known) = known.filter(|known| known.version == version) {
            return Ok(known);
        }
        let read = Arc::new(catalog::read(connection, version).await?);
        *self.own().catalog.lock() = Some(Arc::clone(&read));
        Ok(read)
    }

    pub(super) async fn run_direct(
        &self,
        statement: Statement,
        kind: Kind,
    ) -> Result<Either<Steps<'_, Sqlite>, Statement>, sqlx::Error> {
        let runs_direct = match kind {
            Kind::ReadOnly => return Ok(Either::Left(self.read(statement))),
            Kind::Ordinary => Sqlite::is_read_by_text(&statement) == Some(true),
            _ => self.only_reads(&statement, kind).await?,
        };
        Ok(if runs_direct {
            Either::Left(self.fetch_searching(statement, kind))
        } else {
            Either::Right(statement)
        })
    }

    /// Whether the statement only reads. That holds for any schema, so a cached plan of any version
    /// will do.
    async fn only_reads(&self, statement: &Statement, kind: Kind) -> Result<bool, sqlx::Error> {
        let sql = statement.sql.as_str();
        let known = self.own().catalog.lock().clone();
        if let Some(plan) = known.and_then(|catalog| catalog.cached_plan(sql)) {
            return Ok(matches!(*plan, Plan::Read));
        }
        let mut pooled = self.acquire_for(kind).await?;
        pooled.mark_dirty();
        // Use one snapshot, so that the version matches everything else that is read.
        sqlx::raw_sql("BEGIN").execute(pooled.get()).await?;
        let version: i64 = sqlx::query("PRAGMA schema_version")
            .fetch_one(pooled.get())
            .await?
            .try_get_unchecked(0)?;
        let catalog = self.catalog(pooled.get(), version).await?;
        let log_root = Capture::read(pooled.get()).await?.log_root;
        let plan = plan(pooled.get(), &catalog, self.allowed(), log_root, sql).await;
        pooled.roll_back().await?;
        Ok(matches!(*plan?, Plan::Read))
    }
}
