//! XA on PostgreSQL: the database prepares a branch's local transaction, and the agent that
//! receives the phase-two order commits it or rolls it back. Statements run unchanged.

mod dialect;
mod open;
mod prepare;
mod statement;

use sqlx::Row as _;
use tokio::sync::OnceCell;

pub(crate) use open::Local;
pub(super) use prepare::{execute_fence, explain, has_written, prepare, write_fence};

use super::{AtPool, start_check};
use crate::{
    at::table::quote,
    engine::{phase_two::ledger::read_meta, xa::name},
    error::Error,
};

/// Cached facts about XA in a pool's database.
#[derive(Debug, Default)]
pub(crate) struct XaFacts {
    /// Set once the server is known to allow prepared transactions.
    can_prepare: OnceCell<()>,
    /// The qualified name of `accede_fence`, set once it is known to be usable. It is qualified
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
    /// [`Error::PreparedOff`], or those of [`fence_table`](Self::fence_table).
    pub(super) async fn fence(&self, at: &AtPool) -> Result<&str, Error> {
        let check = async {
            let query = "SELECT current_setting('max_prepared_transactions')::bigint";
            let row = sqlx::raw_sql(query).fetch_one(at.phase_two()).await;
            let most = row.and_then(|row| row.try_get::<i64, _>(0));
            match most.map_err(Error::database("checking XA support"))? {
                0 => Err(prepared_off(at.resource())),
                _ => Ok(()),
            }
        };
        self.can_prepare.get_or_try_init(|| check).await?;
        self.fence_table(at).await
    }

    /// Like [`fence`](Self::fence), for a branch that is never prepared.
    ///
    /// # Errors
    /// [`Error::Schema`], [`Error::Configuration`] for missing privileges, or [`Error::Database`]
    /// if the query fails.
    pub(super) async fn fence_table(&self, at: &AtPool) -> Result<&str, Error> {
        let read = async {
            start_check::check_fences(at.phase_two()).await?;
            let query = "SELECT (SELECT n.nspname::text FROM pg_catalog.pg_class c
                                 JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
                                 WHERE c.oid = to_regclass('accede_fence'))";
            let row = sqlx::raw_sql(query).fetch_one(at.phase_two()).await;
            let schema = row.and_then(|row| row.try_get::<Option<String>, _>(0));
            Ok::<_, Error>(
                match schema.map_err(Error::database("checking XA support"))? {
                    Some(schema) => format!("{}.accede_fence", quote(&schema)),
                    None => "accede_fence".to_owned(),
                },
            )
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
