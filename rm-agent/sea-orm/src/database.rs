//! The counterpart of SeaORM's `DatabaseConnection`.

use std::sync::Arc;

use accede_link::idempotency::{Answers, HasAnswers};
use accede_rm_agent::{mariadb, postgres, sqlite};
use sea_orm::{DatabaseConnection, DbBackend, DbErr, TransactionOptions};
use sqlx::AssertSqlSafe;

use crate::{
    AtDatabaseTransaction,
    statements::{Backend, exec_error},
};

type Pool = Backend<postgres::AtPool, mariadb::AtPool, sqlite::AtPool>;

/// A SeaORM connection over an `AtPool`. Create it with `From`. Clones are cheap and share the pool.
///
/// Inside a global transaction, each statement on it is a branch, and so is each transaction that it
/// begins. Otherwise, it behaves like SeaORM's `DatabaseConnection`.
#[derive(Clone, Debug)]
pub struct AtDatabase(Pool);

impl From<postgres::AtPool> for AtDatabase {
    fn from(pool: postgres::AtPool) -> Self {
        Self(Backend::Postgres(pool))
    }
}

impl From<mariadb::AtPool> for AtDatabase {
    fn from(pool: mariadb::AtPool) -> Self {
        Self(Backend::MySql(pool))
    }
}

impl From<sqlite::AtPool> for AtDatabase {
    fn from(pool: sqlite::AtPool) -> Self {
        Self(Backend::Sqlite(pool))
    }
}

impl AtDatabase {
    /// Returns SeaORM's own connection to the same database, for migrations. Its writes are never undone.
    #[must_use]
    #[track_caller]
    pub fn plain(&self) -> DatabaseConnection {
        on_any!(&self.0, |pool| pool.plain().clone().into())
    }

    async fn begin_transaction(
        &self,
        options: TransactionOptions,
    ) -> Result<AtDatabaseTransaction, DbErr> {
        let modes = [
            options
                .isolation_level
                .map(|level| format!("ISOLATION LEVEL {level}")),
            options.access_mode.map(|mode| mode.to_string()),
            options
                .sqlite_transaction_mode
                .map(|mode| mode.sqlite_keyword().to_owned()),
        ];
        let modes: Vec<String> = modes.into_iter().flatten().collect();
        let begin = AssertSqlSafe(modes.join(" "));
        let local = match &self.0 {
            Backend::Postgres(pool) => pool.begin_with(begin).await.map(Backend::Postgres),
            Backend::MySql(pool) => pool.begin_with(begin).await.map(Backend::MySql),
            Backend::Sqlite(pool) => pool.begin_with(begin).await.map(Backend::Sqlite),
        };
        Ok(AtDatabaseTransaction::new(local.map_err(exec_error)?))
    }

    fn backend(&self) -> DbBackend {
        self.0.name()
    }

    fn acquire(&self) -> std::future::Ready<Result<PoolGuard<'_>, DbErr>> {
        std::future::ready(Ok(PoolGuard(&self.0)))
    }
}

impl HasAnswers for AtDatabase {
    fn accede_answers(&self) -> Arc<dyn Answers> {
        on_any!(&self.0, |pool| pool.accede_answers())
    }
}

/// Gives a pool the same `executor` method as a transaction's mutex guard, so that one macro runs
/// statements on both.
struct PoolGuard<'a>(&'a Pool);

impl PoolGuard<'_> {
    fn executor(&mut self) -> Result<&Pool, DbErr> {
        Ok(self.0)
    }
}

runs_statements!(AtDatabase);
begins_transactions!(AtDatabase);
