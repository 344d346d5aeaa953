//! XA on PostgreSQL: the database prepares a branch's local transaction, and the agent that
//! receives the phase-two order commits it or rolls it back. Statements run unchanged.

mod dialect;
mod open;
mod prepare;
mod statement;

use sqlx::Row as _;
use tokio::sync::OnceCell;

pub(in crate::store) use open::Local;
pub(super) use prepare::{explain, has_written, prepare, write_fence};

use super::{AtPool, start_check};
use crate::{
    at::table::quote,
    error::Error,
    store::{phase_two::ledger::read_meta, xa::name},
};

/// Cached facts about XA in a pool's database.
#[derive(Debug, Default)]
pub(in crate::store) struct XaFacts {
    /// The qualified name of `accede_fence`, set once XA is known to be usable. It is qualified
    /// because the application may change the search path.
    fence: OnceCell<String>,
    /// The prefix of the names of this cluster's prepared transactions.
    prefix: OnceCell<String>,
}

impl XaFacts {
    /// Checks that the database supports XA. A success is cached.
    ///
    /// # Errors
    /// Those of [`fence`](Self::fence).
    pub(super) async fn check(&self, at: &AtPool) -> Result<(), Error> {
        self.fence(at).await.map(drop)
    }

    /// Returns the qualified name of the fence table. The first call checks that the database
    /// supports XA.
    ///
    /// # Errors
    /// [`Error::PreparedOff`], [`Error::Schema`], [`Error::Configuration`] for missing privileges,
    /// or [`Error::Database`] if the query fails.
    pub(super) async fn fence(&self, at: &AtPool) -> Result<&str, Error> {
        let pool = at.phase_two();
        let read = async {
            let row = sqlx::raw_sql(
                "SELECT current_setting('max_prepared_transactions')::bigint,
                        (SELECT n.nspname::text FROM pg_catalog.pg_class c
                         JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
                         WHERE c.oid = to_regclass('accede_fence'))",
            )
            .fetch_one(pool)
            .await
            .map_err(Error::database("checking XA support"))?;
            let failed = || Error::database("checking XA support");
            let most: i64 = row.try_get(0).map_err(failed())?;
            if most == 0 {
                return Err(prepared_off(at.resource()));
            }
            start_check::check_fences(pool).await?;
            let schema: Option<String> = row.try_get(1).map_err(failed())?;
            Ok(match schema {
                Some(schema) => format!("{}.accede_fence", quote(&schema)),
                None => "accede_fence".to_owned(),
            })
        };
        let fence = self.fence.get_or_try_init(|| read).await?;
        Ok(fence)
    }

    /// The prefix of the names of this cluster's prepared transactions.
    ///
    /// # Errors
    /// [`Error::Configuration`] as long as no agent has tied the database to its cluster;
    /// [`Error::Schema`] and [`Error::Database`] when that cannot be read.
    pub(super) async fn prefix(&self, at: &AtPool) -> Result<&str, Error> {
        let read = async { name::prefix(at.resource(), &read_meta(at.phase_two()).await?) };
        let prefix = self.prefix.get_or_try_init(|| read).await?;
        Ok(prefix)
    }
}

fn prepared_off(resource: &str) -> Error {
    Error::PreparedOff {
        resource: resource.into(),
    }
}
